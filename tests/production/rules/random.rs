//! Random file operations, imports and requests below random rules. The replica's log shows the ACL
//! after each transaction. Then the rules themselves are changed, moved and restored at random.

use znodefs_tests::restarts::settle;
use znodefs_tests::{Random, Server};

use super::changes::with_secret;
use super::witnesses::{Holder, Watchers, in_console};
use super::{access, add_rule, with_groups};

const TOPS: [&str; 3] = ["/a", "/a/sub", "/b"];
const NAMES: [&str; 9] = ["a/f", "a/d", "a/d/f", "a/sub/f", "a/sub/d", "b/f", "b/d", "f", "d"];
const STEPS: usize = 60;

/// The word of `znode access`, the identity in ACLs, and its hosts among those that `access` tries.
const HOSTS: [(&str, &str, &str); 5] = [
    ("all", "world:anyone", "ci db1 app1 web1 reader"),
    ("db", "group:db", "db1"),
    ("writers", "role:writer", "ci web1"),
    ("deploy", "group:deploy", "ci"),
    ("app", "group:app", "app1"),
];

/// `$1` and `$2` are names, and `$3` is a mode.
const COMMANDS: [&str; 14] = [
    "echo x > $1",
    "echo x >> $1",
    "mkdir -p -m $3 $1",
    "chmod -R $3 $1",
    "mv -T $1 $2",
    "cp -aT $1 $2",
    "sed -i s/x/y/ $1",
    "install -D -m $3 /dev/null $1",
    "rm -r $1",
    "znode create -p /$1 x",
    "znode create /$1 x --acl auth::cdrwa",
    "znode acl set -R /$1 world:anyone:cdrwa",
    "znode export /$1 | znode import --prune /$2",
    "znode export /$1 | sed '/^acl/d' | znode import /$2",
];

fn pick<T: Copy>(random: &mut Random, all: &[T]) -> T {
    all[random.next_u64() as usize % all.len()]
}

#[test]
fn after_each_transaction_exactly_the_hosts_of_the_rule_have_access() {
    let random = &mut Random::announced();
    let production = with_groups();
    let rules = TOPS.map(|top| {
        let (read, write) = (pick(random, &HOSTS[..2]), pick(random, &HOSTS[2..]));
        add_rule(&production, top, &format!("--read {} --write {}", read.0, write.0));
        (top, read, write)
    });
    let rule_of = |path: &str| rules.iter().rfind(|rule| znodefs::path::is_within(path, rule.0));
    let mounts = ["admin", "ci", "app1"].map(|host| production.host(host).mount(&[]));
    mounts[0]
        .shell()
        .user(0)
        .sh("mkdir a/d a/sub/d b/d d && echo x | tee a/f a/d/f a/sub/f b/f f")
        .ok();
    for _ in 0..STEPS {
        let [one, other] = [(); 2].map(|()| pick(random, &NAMES));
        let mode = pick(random, &["600", "640", "700", "755", "777"]);
        let umask = pick(random, &["0", "022", "027", "077"]);
        let command = pick(random, &COMMANDS);
        // Many fail, for lack of a file or a permission.
        let script = format!("umask {umask}; set -- {one} {other} {mode}; ({command}) || :");
        mounts[pick(random, &[0, 1, 2])].shell().user(0).sh(&script);
    }
    mounts[0].shell().user(0).sh("touch a/last a/sub/last b/last").ok();

    settle(&production.address());
    let data = production.ensemble.data_directory(1);
    let log =
        production.host("admin").sh(&format!("znoded inspect --txns {}", data.display())).ok();
    let mut checked = 0;
    for change in log.lines().flat_map(|line| line.split("; ")) {
        let mut words = change.split(' ').skip_while(|word| !["create", "setAcl"].contains(word));
        let Some((top, read, write)) = words.nth(1).and_then(rule_of) else { continue };
        let acl = words.find(|word| word.contains(':')).expect("an ACL");
        let granted = acl.split(",digest:znodefs;").next().unwrap();
        assert_eq!(granted, format!("{}:r,{}:cdrw,rule:{top}:", read.1, write.1), "{change}");
        checked += 1;
    }
    assert!(checked > 12, "{log}");
    for (top, read, write) in rules {
        let admits = |host: &&str| read.2.contains(host) || write.2.contains(host);
        let readers: Vec<_> = HOSTS[0].2.split(' ').filter(admits).collect();
        assert_eq!(access(&production, &format!("{top}/last")), [&readers.join(" "), write.2]);
    }
}

const ROUNDS: usize = 8;
const PLACES: [&str; 4] = ["/app/secrets", "/app/vault", "/app/d/secrets", "/vault"];

/// `$1` is a place that may have the secret, and `$2` any place.
const RELOCATIONS: [&str; 8] = [
    "znode export $1 | znode import $2 && znode rm -r $1",
    "znode export /app | znode import --prune $2",
    "znode import $2 text",
    "znode access $2 --read db --write deploy && znode import $2 text",
    "znode rm -r /app/secrets; znoded restore backup --path /app",
    "znode rm -r /app/secrets; znode create /app/secrets; znoded restore backup --path /app",
    "znode rm -r $1; znode create $1; znoded restore backup --path /app --replace",
    "znode access $1 --remove",
];

/// The first one admits the group app.
const RULES: [&str; 3] = ["--write app,deploy", "--read app --write deploy", "--write ap,deploy"];
const EDITS: [&str; 4] = ["echo x > $1", "rm -r $1", "mkdir $1", "rm -r $1; echo x > $1"];

#[test]
fn changed_rules_open_no_secret_keep_no_lock_and_lose_no_event() {
    let random = &mut Random::announced();
    let production = with_secret();
    let set_rule = |top: &str, rule: &str| add_rule(&production, top, rule);
    set_rule("/live", RULES[0]);
    let [app1, ci] = ["app1", "ci"].map(|host| production.host(host).mount(&[]));
    let mut watchers = Watchers::start(&app1);
    for _ in 0..ROUNDS {
        set_rule("/jobs", RULES[0]);
        let holder = Holder::start(&app1);
        set_rule("/jobs", pick(random, &RULES));
        let is_hidden = pick(random, &[false, true]);
        set_rule("/live", RULES[1 + usize::from(is_hidden)]);
        for _ in 0..3 {
            let name = pick(random, &["a", "b", "c"]);
            ci.sh(&format!("set -- live/{name}; ({}) || :", pick(random, &EDITS))).ok();
            let host = pick(random, &["admin", "admin", "ci"]);
            let [from, to] = [pick(random, &PLACES[..2]), pick(random, &PLACES)];
            let ran = if pick(random, &[false, false, false, true]) {
                let parents = "This also creates the missing parents: /app/d.";
                let fields = format!(r#""moves": true, "accepted": ["{parents}"]"#);
                in_console(&production, host, [from, to], &fields)
            } else {
                production
                    .host(host)
                    .sh(&format!("set -- {from} {to}; {}", pick(random, &RELOCATIONS)))
            };
            let seen = app1.sh("znode tree --data /").stdout;
            assert!(seen.contains("app") && !seen.contains("s3cret"), "{ran:#?}\n{seen}");
        }
        holder.hand_over(&ci);
        if !is_hidden {
            watchers.agree_with(&production);
        }
    }
    set_rule("/live", RULES[0]);
    watchers.agree_with(&production);
}
