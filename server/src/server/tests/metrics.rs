//! The metrics for Prometheus.

use tokio::net::TcpListener;
use znodefs_wire::Request;

use super::*;
use crate::monitoring::admin::{self, HttpRoutes};
use crate::monitoring::four_letter_word;

async fn get(address: std::net::SocketAddr, path: &str) -> String {
    let mut client = TestClient::open(address).await;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    client.send_bytes(request.as_bytes()).await;
    client.read_to_end().await
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_gets_the_values_of_mntr_and_no_commands_on_its_port() {
    let server = TestServer::start().await;
    let shared = server.server.shared();
    for offer in [HttpRoutes::Everything, HttpRoutes::Metrics] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let task = admin::start(listener, offer, Arc::clone(shared));
        let answer = get(address, "/metrics").await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(answer.contains("content-type: text/plain; version=0.0.4"), "{answer}");
        assert!(answer.contains("\n# TYPE znode_count gauge\nznode_count 5\n"), "{answer}");
        assert!(answer.contains("\n# TYPE packets_sent counter\npackets_sent "), "{answer}");
        assert!(answer.contains("\nserver_state{value=\"standalone\"} 1\n"), "{answer}");
        for line in four_letter_word::monitor(shared).lines() {
            let (name, _) = line.strip_prefix("zk_").unwrap().split_once('\t').unwrap();
            // Summaries have a name for each statistic here.
            let has = |name: &str, kind: &str| answer.contains(&format!("\n# TYPE {name} {kind}"));
            let summary = name.split_once('_').map_or("", |(_, summary)| summary);
            assert!(has(name, "") || has(summary, "summary"), "no {name} in {answer}");
        }
        let commands = get(address, "/commands").await;
        assert_eq!(
            commands.starts_with("HTTP/1.1 200"),
            offer == HttpRoutes::Everything,
            "{commands}"
        );
        task.abort();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_of_ensembles_and_tls_handshakes_are_counted() {
    let mut config = config();
    config.authentication.ensemble_names = vec!["ours".into()];
    config.authentication.schemes = config.authentication.schemes.with("ensemble");
    let server = TestServer::start_with(config).await;
    let mut client = server.client().await;
    let auth = |name: &'static str| Request::Auth { scheme: "ensemble", credential: name.into() };
    client.send(&["ours", "ours", "", "other"].map(auth)).await;
    while client.receive_frame().await.is_some() {}
    let shared = server.server.shared();
    let _handshake = shared.limits.tls_handshakes.try_acquire().unwrap();
    let found = four_letter_word::monitor(shared);
    for line in ["auth_success\t2", "auth_skip\t1", "auth_fail\t1", "outstanding_tls_handshake\t1"]
    {
        assert!(found.contains(&format!("_{line}\n")), "no {line} in {found}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waits_for_the_limit_on_writes_are_counted() {
    let mut config = config();
    config.outstanding_max = 1;
    let server = TestServer::start_with(config).await;
    let mut client = server.client().await;
    let is_zero = || {
        let metrics = four_letter_word::monitor(server.server.shared());
        metrics.contains("zk_request_throttle_wait_count\t0\n")
    };
    assert!(is_zero());
    let writes = vec![Request::SetData { path: "/", data: None, version: -1 }; 100];
    // The core may answer a batch before the connection waits.
    for _ in (0..1000).take_while(|_| is_zero()) {
        client.send(&writes).await;
        for _ in &writes {
            client.receive_frame().await.unwrap();
        }
    }
    assert!(!is_zero());
}

#[tokio::test]
async fn a_port_on_all_addresses_includes_ipv6() {
    let listener = admin::bind("0.0.0.0:0".parse().unwrap()).unwrap();
    let port = listener.local_addr().unwrap().port();
    for host in ["127.0.0.1", "::1"] {
        // The machine may lack IPv6.
        if TcpListener::bind((host, 0)).await.is_ok() {
            tokio::net::TcpStream::connect((host, port)).await.unwrap();
        }
    }
}
