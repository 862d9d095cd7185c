//! Four-letter words: the answers of `znoded` have the lines and formats of ZooKeeper, which
//! monitoring tools parse.

use znodefs::CreateMode;
use znodefs::wire::Request;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Ensemble, Replicas, WireClient, ZooKeeperEnsemble, wait_for};

/// Values of `mntr` that monitoring tools show for every member.
const MONITORED: [&str; 32] = [
    "approximate_data_size",
    "auth_failed_count",
    "avg_latency",
    "bytes_received_count",
    "commit_count",
    "connection_drop_count",
    "connection_rejected",
    "connection_request_count",
    "connection_revalidate_count",
    "ephemerals_count",
    "global_sessions",
    "last_client_response_size",
    "local_sessions",
    "looking_count",
    "max_client_response_size",
    "max_latency",
    "min_client_response_size",
    "min_latency",
    "num_alive_connections",
    "open_file_descriptor_count",
    "outstanding_requests",
    "packets_received",
    "packets_sent",
    "peer_state",
    "proposal_count",
    "quorum_size",
    "response_bytes",
    "server_state",
    "uptime",
    "version",
    "watch_count",
    "znode_count",
];

/// Values that only a leader has.
const OF_LEADER: [&str; 11] = [
    "diff_count",
    "last_proposal_size",
    "leader_uptime",
    "learners",
    "max_proposal_size",
    "min_proposal_size",
    "pending_syncs",
    "revalidate_count",
    "snap_count",
    "synced_followers",
    "synced_observers",
];

/// Returns the sorted lines, since ZooKeeper lists connections in any order, with `#` for each
/// number and without values that always differ.
fn lines(answer: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for line in answer.lines() {
        let line = match line.split_once(['=', ':']) {
            Some((key, _)) if ["Zookeeper version", "dataDir", "dataLogDir"].contains(&key) => key,
            // A date follows.
            _ => line.split(" expire at ").next().unwrap_or_default(),
        };
        let (mut shape, mut rest) = (String::new(), line);
        while let Some(start) = rest.find(|character: char| character.is_ascii_digit()) {
            let number = &rest[start..];
            let is_part =
                |character: char| character.is_ascii_hexdigit() || "x.".contains(character);
            let end = number.find(|character| !is_part(character)).unwrap_or(number.len());
            shape += rest[..start].trim_end_matches('-');
            shape.push('#');
            rest = &number[end..];
        }
        lines.push(shape + rest);
    }
    lines.sort();
    lines
}

/// Opens a session with an ephemeral znode and a watch on a member.
fn busy_client(address: &str) -> WireClient {
    let mut client = WireClient::connect(address);
    let path = format!("/e{}", address.replace([':', '.'], ""));
    client.create_with(&path, Some(b"abc"), CreateMode::Ephemeral).expect("a create");
    client.call(&Request::GetData { path: &path, watch: true }).expect("its value");
    client
}

/// Returns ZooKeeper's answer to `dump`. Its leader lists the sets of sessions without a lock, and
/// omits a session that a follower's ping moves to a later set meanwhile.
fn whole_dump(ensemble: &ZooKeeperEnsemble, id: u8) -> Option<String> {
    let is_whole = |dump: &String| !dump.contains("Session Sets") || dump.contains("\n\t0x");
    wait_for(SERVICE_LIMIT, || ensemble.word(id, "dump").filter(is_whole))
}

#[test]
fn four_letter_words_have_the_lines_of_zookeeper() {
    let (ours, theirs) = (Ensemble::start(3, 0), ZooKeeperEnsemble::start());
    let addresses: Vec<String> = theirs.connect_string().split(',').map(String::from).collect();
    let pairs = [
        (ours.leader(), theirs.leader()),
        (ours.follower(), (1..=3).find(|id| *id != theirs.leader()).expect("a follower")),
    ];
    let clients = |(our_id, their_id): &(u8, u8)| {
        [&ours.address(*our_id), &addresses[usize::from(*their_id) - 1]].map(|one| busy_client(one))
    };
    let _clients: Vec<_> = pairs.iter().map(clients).collect();
    for (our_id, their_id) in pairs {
        let words = [
            "ruok", "isro", "srvr", "stat", "cons", "conf", "dirs", "wchs", "wchp", "wchc", "crst",
            "srst",
        ];
        for word in words {
            let ours = ours.word(our_id, word).expect("our answer");
            let theirs = theirs.word(their_id, word).expect("ZooKeeper's answer");
            assert_eq!(lines(&ours), lines(&theirs), "{word}:\n{ours}\n{theirs}");
        }
        let [dumped, expected] =
            [ours.word(our_id, "dump"), whole_dump(&theirs, their_id)].map(|dump| {
                let dump = dump.expect("an answer");
                let mut lines =
                    lines(dump.split_once("Connections dump:").expect("all sections").0);
                // Sessions may expire together or one after the other.
                lines.dedup();
                lines
            });
        assert_eq!(dumped, expected);
        let monitored = ours.word(our_id, "mntr").expect("our answer");
        let theirs = theirs.word(their_id, "mntr").expect("ZooKeeper's answer");
        let of_leader = if our_id == ours.leader() { &OF_LEADER[..] } else { &[] };
        for key in MONITORED.iter().chain(of_leader) {
            let line = format!("zk_{key}\t");
            assert!(theirs.contains(&line), "no such value: {key}");
            assert!(monitored.contains(&line), "no {key} in {monitored}");
        }
    }
}
