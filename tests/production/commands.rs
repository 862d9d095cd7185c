//! Every command that talks to a server, with nothing but the host's `client.conf`.

use std::collections::BTreeSet;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::restarts::settle;
use znodefs_tests::{Production, Server};

/// The commands that only use local files, or servers of their own.
const LOCAL: [&str; 9] = [
    "znode demo",
    "znode ensemble init",
    "znode ensemble leave",
    "znode ensemble rebuild",
    "znoded export",
    "znoded import",
    "znoded inspect",
    "znoded recover",
    "znoded repair",
];

const TOP: &str = "{ until grep -qs follower screen; do sleep 0.1; done; echo q; } |
    SHELL=/bin/sh script -qfec 'stty rows 40 cols 150; znode top' screen";

const WEB: &str = r#"znode web --listen 127.0.0.1:0 &> web & trap 'kill $!' EXIT
    until url=$(grep -so 'http://.*#token=.*' web); do sleep 0.1; done
    ask() { curl -fs --noproxy '*' -H "Authorization: Bearer ${url#*=}" -d "$1" "${url%#*}api"; }
    until ask '{"call": "data", "path": "/app/a"}'; do sleep 0.1; done
    until ask '{"call": "znode", "path": "/ruled"}' | grep -F '"read":["all"]'; do sleep 0.1; done
    until ask '{"call": "ensemble"}' | grep follower; do sleep 0.1; done"#;

const MOUNT: &str = "mkdir mnt; znode-mount -f mnt & trap 'kill $!; wait' EXIT
    until mountpoint -q mnt; do kill -0 $!; sleep 0.1; done
    znode fs flock mnt/fs.lock znode fs write mnt/fs cat mnt/app/a
    znode fs register mnt/fs.member znode fs locks mnt
    znode fs wait mnt/fs --exists
    znode fs watch mnt/fs sh -c 'cat mnt/fs; kill $PPID' || [ $? = 143 ]";

const UNDO: &str = "znode create /edited before
    zxid=$(znode history /edited | awk '{ print $2 }')
    znode set /edited after
    znode undo /edited --to $zxid --yes
    znode get /edited";

/// The host, the script and a part of its output, in order.
const STEPS: &[(&str, &str, &str)] = &[
    ("web1", "znode create -p /app/a one", "/app/a"),
    ("web2", "znode set /app/a two; znode get /app/a", "two"),
    ("reader", "znode ls /app", "a\n"),
    ("reader", "znode tree /app", " a\n"),
    ("reader", "znode stat /app/a", "mzxid"),
    ("reader", "znode wait /app/a --value two && echo met", "met"),
    ("reader", "znode watch --initial /app/a | head -n 1", "present"),
    ("reader", "znode mirror --once /app copy; cat copy/a", "two"),
    ("web1", "znode acl set /app/a role:writer:cdrwa; znode acl get /app/a", "role:writer:cdrwa"),
    ("web2", "znode acl grant /app/a role:reader:rw; znode acl /app/a", "role:reader:rw\n"),
    ("web2", "znode acl revoke /app/a role:reader:w; znode acl /app/a", "role:reader:r\n"),
    ("reader", "znode export /app", "two"),
    ("web1", "znode export /app | znode import /copy; znode get /copy/a", "two"),
    ("web2", "znode txn <<< 'set /copy/a three'; znode get /copy/a", "three"),
    ("web1", UNDO, "before"),
    ("web1", "znode lock /lock znode locks /lock", "holds"),
    ("web2", "znode lock /lock echo next", "next"),
    ("web1", "znode elect --name ann /boss znode elect --observe --once /boss", "ann"),
    ("web2", "znode register /services/web znode ls /services", "web"),
    ("admin", "znode quota set /app --count 4711; znode quota /app", "4711"),
    ("admin", "znode quota rm /app; znode ls /zookeeper/quota | wc -l", "0"),
    ("admin", "znode access /ruled --read all; znode access", "/ruled  all"),
    ("reader", TOP, "leader"),
    ("reader", WEB, "leader"),
    ("admin", MOUNT, "two"),
    ("admin", "znoded backup $DATA backup", "znodes"),
    ("web2", "znode rm -r /copy; znode wait /copy --gone && echo gone", "gone"),
    ("admin", "znoded history $DATA /copy", "delete /copy/a"),
    ("admin", "znoded restore backup --path /copy; znode get /copy/a", "three"),
    (
        "reader",
        "znode -s $FIRST ensemble status --all | wc -l; znode ensemble status --all",
        "4\nSERVER",
    ),
    ("reader", "znode config --connect", ",127.0.0.13:"),
    ("reader", "znode ensemble mounts", "MOUNTPOINT"),
    ("admin", "znode lock /lock znode ensemble clients", "\nadmin "),
    ("admin", "znode ensemble verify", "127.0.0.13:"),
    ("admin", "znode ensemble add prod web9; znode ensemble hosts prod", "web9"),
    ("admin", "znode ensemble renew prod web9", "renewed"),
    ("admin", "znode ensemble join --root web9 prod/web9.bundle", "installed"),
    ("admin", "znode ensemble revoke prod web9", "revoked"),
    ("admin", "znode ensemble transfer-leader 1", "is the leader"),
    ("admin", "znode reconfig --remove 3 | grep -c ^server", "2"),
    ("admin", "znode reconfig --add $THIRD_LINE | grep -c ^server", "3"),
];

#[test]
fn every_command_works() {
    let production = Production::start();
    for (host, script, expected) in STEPS {
        let host = production.host(host);
        let shell = host
            .shell()
            .variable("ZNODE_CONFIG", host.certificate().with_file_name("client.conf").display())
            .variable("DATA", production.ensemble.data_directory(1).display())
            .variable("FIRST", production.secure_address(1))
            .variable("THIRD_LINE", production.ensemble.line(3));
        (1..=3).for_each(|id| production.ensemble.wait_until_serving(id));
        settle(&production.address());
        let output =
            shell.sh(&format!("set -e; unset ZNODE_{{SERVERS,TLS_CA,TLS_CERT}}; {script}")).ok();
        assert!(output.contains(expected), "{script}:\n{output}");
    }
}

/// Another test keeps the page equal to the help of the programs.
#[test]
fn no_command_is_missing() {
    let page = std::fs::read_to_string(source_directory().join("docs/commands.md")).unwrap();
    let commands = page.lines().filter_map(|line| line.strip_prefix("## "));
    let is_run = |command: &&str| {
        let mut ends = STEPS.iter().flat_map(|(_, script, _)| script.split(command).skip(1));
        ends.any(|end| end.starts_with([' ', '\'']) || end.is_empty())
    };
    let missing: BTreeSet<_> = commands.filter(|command| !is_run(command)).collect();
    assert_eq!(missing, LOCAL.into(), "add a step for each command that talks to a server");
}
