//! Compares what clients see of the past with a model, while values, ACLs and rules change, files are
//! renamed and deleted, a key gets another group, and time passes. `ZNODEFS_SEED` repeats a run.

use std::collections::{BTreeMap, BTreeSet};

use znodefs::acl::digest_id;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, Zxid, path};
use znodefs_tests::{Production, Ran, Random, WireClient};

use super::clock::LateReplica;
use super::{MANY_SNAPSHOTS, as_user, now, objects, wait_for_next_second};

/// With roles, the first two have rules.
const DIRECTORIES: [&str; 3] = ["/a", "/b", "/open"];
const FILES: [&str; 6] = ["/a/f", "/a/g", "/b/f", "/b/g", "/open/f", "/open/g"];
const STEPS_PER_ROUND: usize = 40;

/// The groups, roles or users that may write a znode, separated by commas.
type Writers = &'static str;

/// Runs `znode` as a client, with these arguments.
type Znode<'a> = &'a dyn Fn(&str, &str) -> Ran;

fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[random.next_u64() as usize % all.len()]
}

/// A value that a file had at a transaction.
#[derive(Debug)]
struct Fact {
    zxid: Zxid,
    file: &'static str,
    value: String,
    /// Whether that transaction has written it.
    is_change: bool,
    /// The present name of the file, unless it is deleted.
    name: Option<&'static str>,
    /// All names that it has had since.
    names: Vec<&'static str>,
    /// Who could write it then, and whenever it has been renamed, replaced or deleted.
    writers: Vec<Writers>,
}

#[derive(Debug)]
struct Client {
    name: &'static str,
    /// Its groups, its role or its user.
    identities: Vec<&'static str>,
    /// It sees nothing up to this transaction.
    floor: Zxid,
}

impl Client {
    fn new(name: &'static str, identities: &[&'static str]) -> Client {
        Client { name, identities: identities.into(), floor: Zxid::ZERO }
    }

    fn is_named(&self, writers: Writers) -> bool {
        writers.split(',').any(|writer| self.identities.contains(&writer))
    }

    fn may_write(&self, writers: Writers) -> bool {
        self.is_named(writers) || writers.contains("anyone")
    }
}

struct Model {
    admin: WireClient,
    random: Random,
    /// The writers that a file without a rule can have. Its directory has the first.
    choices: &'static [Writers],
    /// The groups that write in each directory. All groups always read.
    rules: BTreeMap<&'static str, Writers>,
    /// The value of each file, and its writers unless it has a rule.
    files: BTreeMap<&'static str, (String, Writers)>,
    facts: Vec<Fact>,
}

impl Model {
    fn new(admin: WireClient, choices: &'static [Writers]) -> Model {
        let (rules, files, facts) = Default::default();
        Model { admin, random: Random::announced(), choices, rules, files, facts }
    }

    fn rule(&self, file: &str) -> Option<Writers> {
        self.rules.get(path::parent(file).unwrap()).copied()
    }

    fn writers(&self, file: &str) -> Writers {
        let own = self.files.get(file).map(|(_, writers)| *writers);
        self.rule(file).or(own).unwrap_or(self.choices[0])
    }

    fn record(&mut self, zxid: Zxid, file: &'static str, is_change: bool) {
        let (value, writers) = (self.files[file].0.clone(), vec![self.writers(file)]);
        let (name, names) = (Some(file), vec![file]);
        self.facts.push(Fact { zxid, file, value, is_change, name, names, writers });
    }

    fn record_all(&mut self) {
        let zxid = now(&mut self.admin);
        for file in self.files.keys().copied().collect::<Vec<_>>() {
            self.record(zxid, file, false);
        }
    }

    /// Gives the past of a file another name, and hides it from those who cannot write `judged`.
    fn pass_on(&mut self, file: &str, judged: &str, name: Option<&'static str>) {
        let writers = self.writers(judged);
        for fact in self.facts.iter_mut().filter(|fact| fact.name == Some(file)) {
            fact.writers.push(writers);
            fact.name = name;
            fact.names.extend(name);
        }
    }

    fn shows(&self, fact: &Fact, client: &Client) -> bool {
        fact.zxid > client.floor
            && client.is_named(fact.writers[0])
            && fact.writers.iter().all(|writers| client.may_write(writers))
            && fact.names.iter().all(|name| client.may_write(self.writers(name)))
    }

    fn acl(&self, file: &str, writers: Writers) -> Vec<Acl> {
        let entry = |writer| match writer {
            "anyone" => "world:anyone:cdrwa".into(),
            "writer" | "admin" => format!("role:{writer}:cdrwa"),
            user => format!("digest:{}:cdrwa", digest_id(&format!("{user}:test"))),
        };
        let writers = if self.rule(file).is_some() { "anyone" } else { writers };
        Acl::parse_list(&writers.split(',').map(entry).collect::<Vec<_>>().join(",")).unwrap()
    }

    fn create(&self, file: &'static str, value: &str, writers: Writers) -> Request<'static> {
        let (data, acl) = (Some(value.to_owned().into()), self.acl(file, writers));
        Request::Create(CreateRequest::new(file, data, acl, CreateMode::Persistent, 0))
    }

    fn create_directory(&mut self, directory: &'static str) {
        let create = self.create(directory, "", self.choices[0]);
        self.admin.call(&create).unwrap();
    }

    fn set_rule(&mut self, production: &Production, directory: &'static str, writers: Writers) {
        let script = format!("znode access {directory} --read red,green --write {writers} --force");
        production.host("admin").sh(&script).ok();
        self.rules.insert(directory, writers);
        self.record_all();
    }

    fn step(&mut self) {
        let random = &mut self.random;
        let (file, other) = (pick(random, &FILES), pick(random, &FILES));
        let (value, writers) = (format!("v{:x}", random.next_u64()), pick(random, self.choices));
        let mut written = None;
        match (random.next_u64() % 9, self.files.get(file).cloned()) {
            (_, None) => {
                let create = self.create(file, &value, writers);
                self.admin.call(&create).unwrap();
                written = Some((file, value, writers));
            }
            (0, Some(_)) => {
                self.admin.delete(file).unwrap();
                self.pass_on(file, file, None);
                self.files.remove(file);
            }
            (1, Some((value, _))) if self.rule(file).is_none() => {
                let acl = self.acl(file, writers);
                self.admin.call(&Request::SetAcl { path: file, acl, version: -1 }).unwrap();
                self.files.insert(file, (value, writers));
            }
            (2 | 3, Some((value, _))) if other != file => {
                let delete = |path| Request::Delete { path, version: -1 };
                let replaced = self.files.contains_key(other).then(|| delete(other));
                let rest = [self.create(other, &value, writers), delete(file)];
                self.admin.multi(replaced.into_iter().chain(rest).collect());
                self.pass_on(other, other, Some(other));
                self.pass_on(file, file, Some(file));
                self.files.insert(other, (value.clone(), writers));
                self.pass_on(file, other, Some(other));
                self.files.remove(file);
                written = Some((other, value, writers));
            }
            (_, Some((_, writers))) => {
                self.admin.set(file, Some(value.as_bytes()));
                written = Some((file, value, writers));
            }
        }

        if let Some((file, value, writers)) = written {
            self.files.insert(file, (value, writers));
            let zxid = self.admin.stat(file).unwrap().mzxid;
            self.record(zxid, file, true);
        }
        self.record_all();
    }

    fn check(&mut self, znode: Znode<'_>, client: &Client) {
        for top in DIRECTORIES.into_iter().chain([pick(&mut self.random, &FILES)]) {
            self.check_list(znode, client, top);
        }
        for is_shown in [true, false].repeat(3) {
            let facts = self.facts.iter().filter(|fact| self.shows(fact, client) == is_shown);
            let facts: Vec<_> = facts.collect();
            if facts.is_empty() {
                continue;
            }
            let fact = pick(&mut self.random, &facts);
            let ran = znode(client.name, &format!("get --at {} {}", fact.zxid, fact.file));
            if is_shown {
                assert_eq!(ran.ok(), fact.value, "{client:?} {fact:?}");
            } else {
                let reasons: &[_] = if fact.zxid > client.floor {
                    &["hidden", "every client could write"]
                } else {
                    &["hidden", "before this key", "history.retainHours"]
                };
                let is_refused = reasons.iter().any(|reason| ran.stderr.contains(reason));
                assert!(ran.code == 1 && is_refused, "{client:?} {fact:?} {ran:?}");
            }
        }
    }

    fn check_list(&self, znode: Znode<'_>, client: &Client, top: &str) {
        let ran = znode(client.name, &format!("history --json --diff {top}"));
        if client.name == "green" && top.starts_with("/open") {
            return ran.says_only(1, &["hidden"]);
        }
        let is_shown = |fact: &&Fact| path::is_within(fact.file, top) && self.shows(fact, client);
        let shown = self.facts.iter().filter(is_shown);
        let changes = shown.clone().rev().filter(|fact| fact.is_change);
        let expected: Vec<_> = changes.map(|fact| format!("{} {}", fact.zxid, fact.file)).collect();
        let values: BTreeSet<&str> = shown.map(|fact| fact.value.as_str()).collect();
        if self.rules.is_empty() && expected.is_empty() && ran.code != 0 {
            assert_eq!(ran.stdout, "");
            return ran.says_only(1, &["every client could write"]);
        }
        assert!(ran.stderr.contains("incomplete"), "{ran:?}");

        let mut listed = Vec::new();
        for change in objects(ran).iter().filter(|it| FILES.contains(&it["path"].as_str().unwrap()))
        {
            let text = |name: &str| change[name].as_str().unwrap();
            if !["delete", "setAcl"].contains(&text("action")) {
                listed.push(format!("{} {}", text("zxid"), text("path")));
            }
            let lines = change["diff"].as_array().unwrap().iter();
            for line in lines.filter(|_| text("action") != "setAcl") {
                assert!(values.contains(&line.as_str().unwrap()[1..]), "{client:?} sees {change}");
            }
        }
        assert_eq!(listed, expected, "{client:?} at {top}");
    }
}

#[test]
fn a_host_and_a_service_that_gets_another_group_see_what_a_model_allows() {
    let mut production = Production::start_with(MANY_SNAPSHOTS);
    production.add_host("red", "--write --group red");
    production.add_host("green", "--service --group green");
    let mut clients = [Client::new("red", &["red", "writer"]), Client::new("green", &["green"])];
    let mut model = Model::new(production.client(), &["writer", "writer", "writer", "admin"]);
    model.create_directory("/open");
    for directory in &DIRECTORIES[..2] {
        model.set_rule(&production, directory, "red,green");
    }

    let addition = (pick(&mut model.random, &[1, 2]), model.random.next_u64() as usize % 30);
    for round in 0..3 {
        for step in 0..STEPS_PER_ROUND {
            if (round, step) == addition {
                clients[1].floor = now(&mut model.admin);
                clients[1].identities.push("red");
                wait_for_next_second();
                production.add_host("green", "--service --group green,red");
                model.record_all();
            } else if model.random.next_u64().is_multiple_of(10) {
                let writers = pick(&mut model.random, &["red", "green", "red,green", "red,green"]);
                let directory = pick(&mut model.random, &DIRECTORIES[..2]);
                model.set_rule(&production, directory, writers);
            } else {
                model.step();
            }
        }
        let znode = |name: &str, words: &str| production.host(name).sh(&format!("znode {words}"));
        for client in &clients {
            model.check(&znode, client);
        }
    }
}

#[test]
fn users_without_roles_see_what_a_model_allows_while_time_passes() {
    let replica = LateReplica::start("-26h", MANY_SNAPSHOTS);
    let address = replica.ensemble.address(1);
    let mut admin = WireClient::connect(&address);
    admin.call(&Request::Auth { scheme: "digest", credential: "super:test".into() }).unwrap();
    let mut clients = [Client::new("ann", &["ann"]), Client::new("anonymous", &[])];
    let mut model = Model::new(admin, &["anyone", "ann", "ann", "ann,anyone", "bob"]);
    for directory in DIRECTORIES {
        model.create_directory(directory);
    }

    // The ends of the earlier rounds. Two rounds take more than the 24 hours of the history.
    let mut ends = vec![Zxid::ZERO; 2];
    for offset in ["-26h", "-13h", "+0"] {
        replica.set_offset(offset);
        model.record_all();
        (0..STEPS_PER_ROUND).for_each(|_| model.step());
        let znode = |name: &str, words: &str| as_user(&address, name, &format!("znode {words}"));
        for client in &mut clients {
            client.floor = ends[ends.len() - 2];
            model.check(&znode, client);
        }
        ends.push(now(&mut model.admin));
    }
}
