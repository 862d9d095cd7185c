//! No command gives a lock two holders, unless the guide lists it. Each command of `znode` and `znoded`
//! is in one of the tables below. Those that can end a session or delete a contender run beside two
//! jobs, of `znode fs flock` and of `znode lock`, and a waiter for each.

use std::collections::BTreeSet;

use znodefs_tests::Background;
use znodefs_tests::binaries::source_directory;

use super::machines::Machines;
use super::running::joined;

/// Commands that end no session and delete no contender but their own.
const HARMLESS: &str = "get, set, ls, tree, create, stat, acl get, export, mirror, history, lock, elect, \
    watch, wait, register, fs flock, fs locks, fs write, fs watch, fs wait, fs register, ensemble init, \
    ensemble renew, ensemble hosts, ensemble mounts, ensemble clients, ensemble status, ensemble verify, \
    top, quota set, quota rm, config, demo, znoded inspect, znoded history, znoded backup, znoded export";

/// Commands that can give a lock two holders, each with the words by which the guide lists it.
const EXCEPTIONS: [(&str, &str); 10] = [
    ("locks", "`znode locks --break`"),
    ("rm", "`znode rm`"),
    ("txn", "`znode txn`"),
    ("web", "the console"),
    ("ensemble rebuild", "`znode ensemble rebuild`"),
    ("ensemble join", "`join --restore`"),
    ("znoded restore", "`znoded restore`"),
    ("znoded recover", "`znoded recover`"),
    ("znoded import", "`znoded import`"),
    ("znoded repair", "`znoded repair --accept-rollback`"),
];
const SECTION: &str = "### Commands that can give a lock two holders";

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    /// The jobs keep their locks.
    Stay,
    /// The waiters get the locks after the jobs have ended.
    HandOver,
    /// The waiters get the locks, and the jobs are killed at the same moment.
    Race,
}
use Outcome::{HandOver, Race, Stay};

struct Row {
    commands: &'static str,
    outcome: Outcome,
    /// The host of the jobs, and the directory in which it has mounted `/jobs`.
    holder: (&'static str, &'static str),
    /// Runs on the administrator's machine. `$file` and `$queue` are the znodes of the locks.
    script: &'static str,
}

const fn row(commands: &'static str, outcome: Outcome, script: &'static str) -> Row {
    Row { commands, outcome, holder: ("web1", "/mnt/zk/jobs"), script }
}

const CONSOLE: &str = r#"znode web --listen 127.0.0.1:0 &> web & trap 'kill $!' EXIT
    until url=$(grep -so 'http://.*#token=.*' web); do sleep 0.1; done
    ask() { curl -s --noproxy '*' -H "Authorization: Bearer ${url#*=}" "${url%#*}api" "$@"; }
    until ask -f -d '{"call": "data", "path": "/"}'; do sleep 0.1; done
    czxid=$(znode stat --json $queue | grep -o '"czxid":"[^"]*"')
    ask -d '{"call": "delete", "descendants": 2, "path": "'$queue'", '$czxid'}' | grep 'held by'"#;

/// The list comes from the server, so a new request runs too.
const ADMIN_SERVER: &str = r#"ask() {
        ssh zk1 "curl -sS --noproxy '*' -H 'Authorization: digest super:test' $2 127.0.0.1:8080/$1"
    }
    names=$(ask commands | grep -oP '"name": *"\K\w+'); grep -x snapshot <<< $names
    for path in live ready $(printf 'commands/%s ' $names restore); do
        ask $path >/dev/null; ask $path '-X POST' >/dev/null
    done"#;

const ROWS: [Row; 18] = [
    row(
        "ensemble revoke",
        HandOver,
        "znode ensemble revoke prod web1; znode ensemble add prod web1 --write; join web1",
    ),
    row(
        "ensemble revoke",
        HandOver,
        "znode ensemble add prod web1 --new-key --write
        znode ensemble revoke prod web1 --older --force; join web1",
    ),
    row("ensemble join", Stay, "znode ensemble add prod web1 --new-key --write; join web1"),
    row("locks", HandOver, "znode locks --break $file & znode locks --break $queue; wait $!"),
    row("rm", Stay, "znode rm -r /znodefs 2>&1 | grep 'in use'; znode rm $file"),
    row("rm", Race, "znode rm $(contenders)"),
    row("txn", Race, "printf 'delete %s\\n' $(contenders) | znode txn"),
    row("web", Stay, CONSOLE),
    row("import", Stay, "znode import --prune / empty.znodes"),
    row("undo", Stay, "znode undo / --prune --yes --to $(cat empty.zxid)"),
    row(
        "znoded restore",
        Stay,
        "ssh zk1 'for o in --path=/jobs --servers=zk1:2281; do znoded restore empty --replace $o; done'",
    ),
    row(
        "access, acl set, acl grant, acl revoke",
        Stay,
        "znode access /jobs --remove --force; znode acl set -R /jobs role:writer:cdrwa
        znode acl grant -R /jobs x509:CN=web2:r; znode acl revoke -R /jobs x509:CN=web2
        znode access /jobs --write writers,jobs --force",
    ),
    row("", Stay, ADMIN_SERVER),
    row("ensemble transfer-leader", Stay, "znode ensemble transfer-leader"),
    Row {
        holder: ("web1", "/run/app"),
        ..row("ensemble leave", HandOver, "ssh web1 znode ensemble leave --user app")
    },
    row("reconfig", Stay, "znode reconfig --remove 3"),
    Row {
        holder: ("zk2", "/mnt/zk/jobs"),
        ..row("ensemble add", HandOver, "znode ensemble add prod zk3 --replica --replace zk2")
    },
    // A revocation by hand.
    row("", HandOver, "znode create '/zookeeper/revoked/CN=web1;9000000000000000'"),
];

#[test]
fn each_command_is_harmless_or_tried_or_listed_in_the_guide() {
    let read = |page| std::fs::read_to_string(source_directory().join(page)).unwrap();
    // Another test keeps this page equal to the programs' help.
    let reference = read("docs/commands.md");
    let headings = reference.lines().filter_map(|line| line.strip_prefix("## "));
    let mut commands: BTreeSet<_> =
        headings.map(|name| name.trim_start_matches("znode ")).collect();
    for group in ["znode", "acl", "fs", "ensemble", "quota", "znoded", "znode-mount"] {
        assert!(commands.remove(group), "{group}");
    }
    let lists = ROWS.iter().map(|row| row.commands).chain(EXCEPTIONS.map(|(name, _)| name));
    let names = lists.chain([HARMLESS]).flat_map(|list| list.split(", "));
    assert_eq!(commands, names.filter(|name| !name.is_empty()).collect());

    let page = read("docs/semantics.md");
    let section = page.split(SECTION).nth(1).and_then(|rest| rest.split("\n#").next()).unwrap();
    for (_, words) in EXCEPTIONS {
        assert!(section.contains(words), "the guide must list {words}");
    }
    for row in ROWS.iter().filter(|row| row.outcome == Race) {
        assert!(EXCEPTIONS.iter().any(|(name, _)| *name == row.commands), "{}", row.commands);
    }
}

const SET_UP: &str = r#"znode access /jobs --write writers,jobs
    znode ensemble add prod jobs --service --group jobs
    ssh web1 znode ensemble join --user app --mount /run/app --path /jobs - < prod/jobs.bundle
    join zk2 --mount /mnt/zk
    digest=$(printf super:test | openssl sha1 -binary | base64)
    printf '%s\n' admin.enableServer=true DigestAuthenticationProvider.superDigest=super:$digest |
        ssh zk1 'cat >> /etc/znodefs/zoo.cfg; systemctl restart znoded'
    until znode ensemble status --all; do sleep 0.1; done
    znode export / > empty.znodes; ssh zk1 'znode -s zk1:2281 ls /; znoded backup /etc/znodefs/zoo.cfg empty'
    znode stat --json /jobs | grep -oP '"czxid":"\K\w+' > empty.zxid"#;

const FUNCTIONS: &str = r#"export ZNODE_CONFIG=prod/client.conf
    ssh() { env -u ZNODE_CONFIG ssh "$@"; }
    join() { ssh $1 znode ensemble join "${@:2}" - < prod/$1.bundle; }
    contenders() {
        for q in $queue /znodefs/locks/${file//\//%2F}; do
            echo $q/$(znode ls $q | sed -E 's/.*(.{10})$/\1 &/' | sort | awk '{ print $2; exit }')
        done
    }"#;

/// Starts a job under each kind of lock. It also locks a file that all machines share, and ignores SIGTERM.
fn start(machines: &Machines, host: &str, locks: [String; 2], number: usize) -> [Background; 2] {
    [0, 1].map(|index| {
        let job = format!(
            "trap '' TERM; exec 8> $MACHINES/job{number}-{index}; flock -n 8 || echo overlap; echo started
            until test -e $MACHINES/done{number}; do sleep 0.2; done"
        );
        machines.start(host, &format!("exec znode {} sh -c \"{job}\"", locks[index]))
    })
}

#[test]
fn no_command_lets_a_waiter_start_beside_a_job() {
    let Some(machines) = joined(3) else { return };
    machines.sh("admin", &format!("{FUNCTIONS}\n{SET_UP}")).ok();
    for (number, Row { outcome, holder, script, .. }) in ROWS.into_iter().enumerate() {
        let locks = |directory: &str| {
            let file = |name| format!("fs flock {directory}/{name}{number}");
            // `znode lock` has the host's key, and so would outlast the mount of a service.
            let is_service = holder.1 == "/run/app";
            [
                file("file"),
                if is_service { file("other") } else { format!("lock /jobs/queue{number}") },
            ]
        };
        let mut jobs = start(&machines, holder.0, locks(holder.1), number);
        for job in &jobs {
            job.wait_for("started");
        }
        let mut waiters = start(&machines, "web2", locks("/mnt/zk/jobs"), number);
        let waiting =
            format!("znode locks | grep -cE '^/jobs/[a-z]+{number} .* waits ' | grep -x 2");
        machines.until("web2", &waiting);

        let locks = format!("file=/jobs/file{number} queue=/jobs/queue{number}");
        machines.sh("admin", &format!("{FUNCTIONS}\n{locks}\n{script}")).ok();
        if outcome == Stay {
            machines.sh("web2", &waiting).ok();
        } else {
            for waiter in &waiters {
                waiter.wait_for("started");
            }
            for job in &mut jobs {
                assert_ne!(job.code(), 0, "{script}");
            }
        }
        machines.sh("admin", &format!("touch $MACHINES/done{number}")).ok();
        for (job, waiter) in jobs.iter_mut().zip(&mut waiters) {
            assert!(outcome != Stay || job.code() == 0, "{script}: {}", job.process().log_text());
            assert_eq!(waiter.code(), 0, "{script}: {}", waiter.process().log_text());
            assert!(outcome == Race || !waiter.has_said("overlap"), "two holders after {script}");
        }
    }
}
