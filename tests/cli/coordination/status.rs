//! `znode ensemble status` with dead, suspended and observing members, without a quorum, and with
//! an unreachable leader.

use std::process::Command;

use nix::sys::signal::Signal;
use znodefs_tests::server::last_zxid;
use znodefs_tests::{Directory, Ensemble, Process, binary, free_port, leadership, wait_until};

use crate::world::{SOON, Shells};

/// Returns the line of a server.
fn line_of<'a>(table: &'a str, address: &str) -> &'a str {
    let found = table.lines().find(|line| line.starts_with(&format!("{address} ")));
    found.unwrap_or_else(|| panic!("no line of {address}: {table}"))
}

/// A write returns before all members have applied it.
fn wait_until_level(ensemble: &Ensemble, ids: &[u8]) {
    wait_until("the members have the same zxid", SOON, || {
        let zxids: Vec<_> = ids.iter().map(|id| last_zxid(&ensemble.address(*id))).collect();
        zxids.iter().all(|one| one.is_some() && *one == zxids[0])
    });
}

#[test]
fn any_member_reports_the_status_of_all_members() {
    let mut ensemble = Ensemble::start(3, 1);
    let shells = Shells::new();
    // One address is sufficient to find the others.
    let one = ensemble.address(2);
    shells.sh_to(&one, "znode create /a x").ok();
    wait_until_level(&ensemble, &ensemble.ids());
    let table = shells.sh_to(&one, "znode ensemble status --all").ok();
    let leader = ensemble.leader();
    for id in ensemble.ids() {
        let words: Vec<_> = line_of(&table, &ensemble.address(id)).split_whitespace().collect();
        let role = match id {
            4 => "observer",
            id if id == leader => "leader",
            _ => "follower",
        };
        assert_eq!(words[1..3], [id.to_string().as_str(), role], "{table}");
        let zxid = i64::from_str_radix(words[3].trim_start_matches("0x"), 16);
        assert!(zxid.is_ok_and(|zxid| zxid >> 32 > 0), "{table}");
        assert!(words[4].parse::<u64>().is_ok() && words[5].parse::<u64>().is_ok(), "{table}");
    }
    let follower = ensemble.follower();
    ensemble.kill(follower);
    ensemble.process(4).signal(Signal::SIGSTOP);
    let servers = ensemble.connect_string();
    let ran = shells.sh_to(&servers, "znode ensemble status");
    assert_eq!(ran.code, 0, "writes flow: {ran:?}");
    assert!(line_of(&ran.stdout, &ensemble.address(follower)).contains("refused"), "{ran:?}");
    assert!(line_of(&ran.stdout, &ensemble.address(4)).contains("no answer within"), "{ran:?}");
    let missing = shells.sh_to(&servers, "znode ensemble status --all");
    missing.says_only(1, &["not serving", &ensemble.address(follower), &ensemble.address(4)]);
    let running: Vec<u8> = (1..=3).filter(|id| *id != follower).collect();
    wait_until_level(&ensemble, &running);
    let json = shells.sh_to(&servers, "znode ensemble status --json").ok();
    assert_eq!(json.lines().count(), 1, "{json}");
    let leads = format!("{{\"leader\":\"{}\",\"servers\":[", ensemble.address(leader));
    assert!(json.starts_with(&leads), "{json}");
    assert_eq!(json.matches("\"trouble\":null").count(), 2, "{json}");
    assert_eq!(json.matches("\"lag\":0").count(), 2, "{json}");
    ensemble.process(4).signal(Signal::SIGCONT);
    ensemble.kill(leader);
    wait_until("it is noticed", SOON, || shells.sh_to(&servers, "znode ensemble status").code == 1);
    let ran = shells.sh_to(&servers, "znode ensemble status --json");
    ran.clone().ends_saying(1, &["no leader", "majority"]);
    assert!(ran.stdout.starts_with("{\"leader\":null,"), "{ran:?}");
}

/// Returns three members with the same client port on different addresses, as on three machines.
/// `client` is the client address at the end of their server lines, or empty. Member 3 leads.
fn members_on_one_port(
    directory: &Directory,
    client: impl Fn(u8) -> String,
) -> (Vec<Process>, u16) {
    let (port, quorum, election) = (free_port(), free_port(), free_port());
    let lines: Vec<String> = (1..=3)
        .map(|id| format!("server.{id}=127.0.0.{id}:{quorum}:{election}{}\n", client(id)))
        .collect();
    let start = |id: u8| {
        let data = directory.subdirectory(&id.to_string());
        std::fs::write(data.join("myid"), id.to_string()).expect("a file in a fresh directory");
        // A member listens on the address in its own line, so that must be local.
        let own = format!("server.{id}=127.0.0.{id}:{quorum}:{election}\n");
        let known: String = (1..=3)
            .map(
                |other| {
                    if other == id { own.clone() } else { lines[usize::from(other) - 1].clone() }
                },
            )
            .collect();
        let text = format!(
            "dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.{id}\n\
             syncLimit=5\n4lw.commands.whitelist=srvr,mntr\n{known}",
            data.display()
        );
        let file = directory.join(format!("{id}.cfg"));
        std::fs::write(&file, text + &leadership::setting()).expect("the same");
        Process::spawn(
            Command::new(binary("znoded")).arg(file),
            &directory.join(format!("{id}.log")),
        )
    };
    let processes = (1..=3).map(start).collect();
    let addresses = [1, 2, 3].map(|id| format!("127.0.0.{id}:{port}"));
    leadership::appoint(&addresses.join(","), 3, SOON);
    (processes, port)
}

#[test]
fn one_follower_finds_all_members_without_client_addresses() {
    let directory = Directory::new();
    let (_members, port) = members_on_one_port(&directory, |_| String::new());
    let shells = Shells::new();
    let table = shells.sh_to(&format!("127.0.0.1:{port}"), "znode ensemble status --all").ok();
    for (id, role) in [(1, "follower"), (2, "follower"), (3, "leader")] {
        let words: Vec<_> =
            line_of(&table, &format!("127.0.0.{id}:{port}")).split_whitespace().collect();
        assert_eq!(words[1..3], [id.to_string().as_str(), role], "{table}");
    }
}

#[test]
fn a_leader_whose_name_resolves_only_inside_is_known_from_a_follower() {
    let directory = Directory::new();
    let inside = |id: u8| format!(";zoo{id}.inside.invalid:2181");
    let (_members, port) = members_on_one_port(&directory, inside);
    let shells = Shells::new();
    let follower = format!("127.0.0.1:{port}");
    let table = shells.sh_to(&follower, "znode ensemble status").ok();
    let leader = line_of(&table, "zoo3.inside.invalid:2181");
    assert_eq!(leader.split_whitespace().nth(2), Some("leader"), "{table}");
    let json = shells.sh_to(&follower, "znode ensemble status --json").ok();
    assert!(json.starts_with("{\"leader\":\"zoo3.inside.invalid:2181\","), "{json}");
    shells.sh_to(&follower, "znode ensemble status --all").ends_saying(1, &["not serving"]);
}
