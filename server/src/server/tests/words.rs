//! The four-letter words.

use znodefs_wire::{CreateMode, Request, WatchSets, Zxid};

use super::client::create;
use super::*;
use crate::base::clock::epoch_at;

async fn ask(server: &TestServer, word: &str) -> String {
    let mut client = TestClient::open(server.server.address()).await;
    // Like `echo word | nc`.
    client.send_bytes(format!("{word}\n").as_bytes()).await;
    client.read_to_end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_words_are_answered() {
    let mut config = config();
    config.four_letter_words = FourLetterWords::Listed(vec!["srvr".into()]);
    let server = TestServer::start_with(config).await;
    assert!(ask(&server, "srvr").await.contains("Mode: standalone\n"));
    let refused = "ruok is not executed because it is not in the whitelist.\n";
    assert_eq!(ask(&server, "ruok").await, refused);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_answers_match_zookeeper() {
    let server = TestServer::start().await;
    assert_eq!(ask(&server, "ruok").await, "imok");
    assert_eq!(ask(&server, "isro").await, "rw");
    assert_eq!(ask(&server, "srst").await, "Server stats reset.\n");
    assert_eq!(ask(&server, "crst").await, "Connection stats reset.\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trace_mask_can_be_set_and_read() {
    let server = TestServer::start().await;
    assert_eq!(ask(&server, "gtmk").await, "306");
    let mut client = TestClient::open(server.server.address()).await;
    client.send_bytes(b"stmk\xff\xff\xff\xff\xff\xff\xff\xfe").await;
    assert_eq!(client.read_to_end().await, "-2");
    assert_eq!(ask(&server, "gtmk").await, "-2");

    let mut config = config();
    config.four_letter_words = FourLetterWords::Listed(Vec::new());
    let server = TestServer::start_with(config).await;
    let rejected = "stmk is not executed because it is not in the whitelist.\n";
    assert_eq!(ask(&server, "stmk").await, rejected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_has_the_format_for_monitoring() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.call(&create("/e", "abc", CreateMode::Ephemeral)).await;
    client.call(&Request::GetData { path: "/e", watch: true }).await;

    let srvr = ask(&server, "srvr").await;
    let zxid = format!("Zxid: {}\n", Zxid::new(epoch_at(START_MS as i64), 2));
    let expected = [
        "Zookeeper version: 3.",
        "Latency min/avg/max: 0/0.0/0\n",
        // Two requests, a ConnectRequest and this word. The answer to the word is not sent yet.
        "Received: 4\nSent: 3\n",
        "Connections: 2\n",
        "Outstanding: 0\n",
        &zxid,
        "Mode: standalone\n",
        "Node count: 6\n",
    ];
    for line in expected {
        assert!(srvr.contains(line), "no '{line}' in {srvr}");
    }
    let stat = ask(&server, "stat").await;
    assert!(stat.contains("\nClients:\n /127.0.0.1:"), "{stat}");
    assert!(stat.contains("[1](queued=0,recved=3,sent=3)\n"), "{stat}");

    let cons = ask(&server, "cons").await;
    let session = format!("sid={},lop=GETD,est=", client.session_id);
    assert!(cons.contains(&session) && cons.contains(",to=10000,lcxid=0x2,"), "{cons}");

    let mntr = ask(&server, "mntr").await;
    let expected = [
        "zk_server_state\tstandalone\n",
        "zk_znode_count\t6\n",
        "zk_watch_count\t1\n",
        "zk_ephemerals_count\t1\n",
        "zk_num_alive_connections\t2\n",
        "zk_outstanding_requests\t0\n",
        "zk_avg_latency\t0.0\n",
        "zk_packets_received\t7\n",
        "zk_packets_sent\t6\n",
        "zk_connection_rejected\t0\n",
        "zk_proposal_count\t2\n",
        "zk_commit_count\t2\n",
    ];
    for line in expected {
        assert!(mntr.contains(line), "no '{line}' in {mntr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_lost_and_unauthenticated_connections_are_counted() {
    let mut config = config();
    config.connections_per_address_max = 2;
    let server = TestServer::start_with(config).await;
    let mut kept = server.client().await;
    {
        let mut guessing = server.client().await;
        assert!(server.refuses_a_client().await);
        guessing.call(&Request::Ping).await;
        let auth = Request::Auth { scheme: "unknown", credential: bytes::Bytes::new() };
        guessing.send(&[auth]).await;
        assert!(guessing.receive_frame().await.is_some() && guessing.is_closed_silently().await);
    }
    let count = |name: &str| {
        let mntr = crate::monitoring::four_letter_word::monitor(server.server.shared());
        let line = mntr.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('\t'));
        line.unwrap_or_else(|| panic!("no {name} in {mntr}")).to_string()
    };
    assert_eq!(count("zk_connection_rejected"), "1");
    assert_eq!(count("zk_auth_failed_count"), "1");
    assert_eq!(count("zk_connection_request_count"), "2");
    wait_until("its place is free", async || server.server.shared().connections.len() == 1).await;
    drop(server.client().await);
    wait_until("the loss is counted", async || count("zk_connection_drop_count") == "1").await;
    kept.call(&Request::Ping).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misdirected_connections_are_closed_without_a_reply() {
    let server = TestServer::start().await;
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\x16\x03\x01\x00\x05", b"RUOK", b"PROXY TCP4 "]
    {
        let mut client = TestClient::open(server.server.address()).await;
        client.send_bytes(bytes).await;
        assert!(client.is_closed_silently().await, "{bytes:?}");
    }
    // Any kind of line break may follow the command.
    let mut client = TestClient::open(server.server.address()).await;
    client.send_bytes(b"ruok\r\n").await;
    assert_eq!(client.read_to_end().await, "imok");
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_and_sessions_are_listed() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.call(&create("/e", "abc", CreateMode::Ephemeral)).await;
    client.call(&Request::GetData { path: "/e", watch: true }).await;
    let session = client.session_id;
    assert_eq!(ask(&server, "wchs").await, "1 connections watching 1 paths\nTotal watches:1\n");
    assert_eq!(ask(&server, "wchp").await, format!("/e\n\t{session}\n\n"));
    assert_eq!(ask(&server, "wchc").await, format!("{session}\n\t/e\n\n"));
    let dump = ask(&server, "dump").await;
    assert!(dump.starts_with("SessionTracker dump:\nSession Sets (1)/(1):\n"), "{dump}");
    assert!(dump.contains(&format!("Sessions with Ephemerals (1):\n{session}:\n\t/e\n")), "{dump}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_answers_are_complete() {
    const COUNT: usize = 5000;
    let server = TestServer::start().await;
    let mut client = server.client().await;
    let paths: Vec<String> = (0..COUNT).map(|number| format!("/absent{number:04}")).collect();
    let exists = paths.iter().map(String::as_str).collect();
    let sets = WatchSets { relative_zxid: Zxid(i64::MAX), exists, ..WatchSets::default() };
    client.call(&Request::SetWatches(sets)).await.response.unwrap();
    let creates = paths.iter().map(|path| create(path, "", CreateMode::Ephemeral)).collect();
    let session = client.session_id;
    let sorted = |text: &str| {
        let mut lines: Vec<String> = text.lines().map(|line| line.trim().to_string()).collect();
        lines.sort();
        lines
    };
    let wchp = ask(&server, "wchp").await;
    assert_eq!(wchp.matches(&format!("\n\t{session}\n")).count(), COUNT);
    assert!(paths.iter().all(|path| wchp.contains(path)));
    let wchc = ask(&server, "wchc").await;
    let (first, rest) = wchc.split_once('\n').unwrap();
    assert_eq!(first, session.to_string());
    assert_eq!(sorted(rest.trim_end()), paths);
    client.call(&Request::Multi(creates)).await.response.unwrap();
    let dump = ask(&server, "dump").await;
    let ephemerals = dump.split_once(&format!("Ephemerals (1):\n{session}:\n")).unwrap().1;
    assert_eq!(sorted(ephemerals.split_once("Connections").unwrap().0), paths);
}

#[tokio::test(flavor = "multi_thread")]
async fn configuration_and_environment_consist_of_keys_and_values() {
    let server = TestServer::start().await;
    let conf = ask(&server, "conf").await;
    let port = format!("clientPort={}\n", server.server.address().port());
    assert!(conf.starts_with(&port) && conf.contains("\ntickTime=2000\n"), "{conf}");
    let envi = ask(&server, "envi").await;
    assert!(envi.starts_with("Environment:\nzookeeper.version="), "{envi}");
    assert!(envi.contains("\njava.version=none\n"), "{envi}");
    assert!(ask(&server, "dirs").await.starts_with("datadir_size: "));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_path_of_a_watch_cannot_forge_lines() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.call(&Request::Exists { path: "/a\n\t0x1\u{1b}[2J", watch: true }).await;
    let (session, path) = (client.session_id, r"/a\n\t0x1\u{1b}[2J");
    assert_eq!(ask(&server, "wchp").await, format!("{path}\n\t{session}\n\n"));
    assert_eq!(ask(&server, "wchc").await, format!("{session}\n\t{path}\n\n"));
}
