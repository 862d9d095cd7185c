//! Crashes, snapshots, full disks and disk errors.

use znodefs_wire::{ConnectRequest, ErrorCode, Request};

use super::client::{self, get, set};
use super::*;
use crate::persistence::disk::DiskOperation;
use crate::persistence::disk::memory::Fault;

fn snapshots(disk: &MemoryDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.starts_with("snapshot.") && !name.ends_with(".tmp"));
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_power_failure() {
    let mut server = TestServer::start().await;
    for round in 0..5 {
        let mut client = server.client().await;
        for number in 0..40 {
            client.create(&format!("/{round}-{number}"), "value").await.response.unwrap();
        }
        // Not acknowledged, so it may be lost.
        client.send(&[set("/0-0", "value")]).await;
        server = server.crash().await;
        let mut client = server.client().await;
        for number in 0..40 {
            assert_eq!(client.call(&get(&format!("/{round}-{number}"))).await.data(), "value");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_taken_during_writes_and_old_ones_are_removed() {
    let mut config = config();
    config.snapshot_txns = 50;
    let server = TestServer::start_with(config).await;
    let mut client = server.client().await;
    let mut written = 0;
    wait_until("several snapshots were taken", async || {
        for _ in 0..20 {
            client.create(&format!("/{written}"), "x").await.response.unwrap();
            written += 1;
        }
        let found = snapshots(&server.disk);
        assert!(found.len() <= 4, "{found:?}");
        found.len() >= 3 && written > 600
    })
    .await;
    let server = server.crash().await;
    let mut client = server.client().await;
    for number in 0..written {
        client.call(&get(&format!("/{number}"))).await.response.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_usage_is_limited_to_a_multiple_of_the_trees_size() {
    let mut server = TestServer::start().await;
    let value = vec![b'x'; 4_000];
    let mut written = 0;
    let mut tree_size = 0;
    for round in 0..60 {
        let mut client = server.client().await;
        for number in 0..50 {
            let path = format!("/{number}");
            if round == 0 {
                client.create(&path, "").await.response.unwrap();
            }
            let data = Some(value.clone().into());
            client.call(&Request::SetData { path: &path, data, version: -1 }).await;
            written += value.len() as u64;
        }
        tree_size = server.server.shared().database.tree.read().stored_size();
        let limit = 8 * tree_size + 8 * config().log_preallocation;
        // Snapshots are taken and old files removed during these writes.
        wait_until("old files are removed", async || server.disk.used() <= limit).await;
        if round % 25 == 24 {
            // Restarts do not delay snapshots.
            server = server.start_again().await;
        }
    }
    assert!(written > 50 * tree_size, "{written} bytes into a tree of {tree_size}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_snapshot_is_retried() {
    let mut config = config();
    config.snapshot_txns = 20;
    let server = TestServer::start_with(config).await;
    server.disk.inject(Fault::new(DiskOperation::Create, libc::EIO).on("snapshot.").times(2));
    let mut client = server.client().await;
    let mut written = 0;
    wait_until("a later snapshot succeeds", async || {
        client.create(&format!("/{written}"), "x").await.response.unwrap();
        written += 1;
        !snapshots(&server.disk).is_empty()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_full_disk_writes_fail_and_reads_succeed_until_there_is_space() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.create("/a", "before").await.response.unwrap();
    server.disk.set_capacity(Some(server.disk.used() + 1000));
    let big = vec![b'x'; 100_000];
    let big = Request::SetData { path: "/a", data: Some(big.into()), version: -1 };
    // Several at once, because queued ones must fail too.
    client.send(&[big.clone(), set("/a", "small"), get("/a"), big.clone()]).await;
    assert_eq!(client.receive(&big).await.unwrap().error(), Some(ErrorCode::SystemError));
    let second = client.receive(&big).await.unwrap();
    let read = client.receive(&get("/a")).await.unwrap().data();
    assert!(second.error().is_none() || read == "before");
    assert_eq!(client.receive(&big).await.unwrap().error(), Some(ErrorCode::SystemError));
    server.settle().await;
    let metrics = crate::monitoring::four_letter_word::prometheus(server.server.shared());
    assert!(metrics.contains("\ndisk_full 1\n"), "{metrics}");

    server.disk.set_capacity(None);
    wait_until("writes are accepted again", async || {
        server.advance(Duration::from_secs(1)).await;
        client.call(&set("/a", "after")).await.response.is_ok()
    })
    .await;
    let server = server.crash().await;
    assert_eq!(server.client().await.call(&get("/a")).await.data(), "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_stops_the_replica_without_acknowledging_writes() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.create("/a", "before").await.response.unwrap();
    server.disk.inject(Fault::new(DiskOperation::Sync, libc::EIO).on("log."));
    client.send(&[set("/a", "lost")]).await;
    assert!(client.is_closed_silently().await);
    let reason = tokio::time::timeout(LIMIT, server.server.failed()).await.unwrap();
    assert!(reason.contains("fdatasync") && reason.contains("log."), "{reason}");
    let server = server.crash().await;
    let data = server.client().await.call(&get("/a")).await.data();
    assert!(data == "before" || data == "lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_for_a_port_in_use_contains_the_address() {
    let server = TestServer::start().await;
    let mut config = config();
    config.client_address = server.server.address();
    let clock = Arc::clone(&server.clock);
    let Err(error) = TestServer::start_on(config, MemoryDisk::new(2), clock).await else {
        panic!("two replicas on one port");
    };
    let message = error.to_string();
    let address = server.server.address().to_string();
    assert!(message.contains(&address) && message.contains("--listen"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_line_with_the_address_of_another_machine_is_an_error() {
    use znodefs_core::zab::ServerId;
    use znodefs_wire::membership::Member;
    let mut config = config();
    config.server_id = ServerId(1);
    for number in 1..=3 {
        // TEST-NET-1, which is reserved for documentation.
        let member = Member::parse(ServerId(number), "192.0.2.1:2888:3888;2181").unwrap();
        config.members.push(member);
    }
    let clock = Arc::new(crate::base::clock::ManualClock::at(0));
    let Err(error) = TestServer::start_on(config, MemoryDisk::new(2), clock).await else {
        panic!("it started");
    };
    assert!(error.to_string().contains("192.0.2.1:3888"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_replica_releases_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let config = ServerConfig::standalone(directory.path().join("new"), config().client_address);
    for round in 0..3 {
        let server =
            Server::start(ServerConfig { snapshot_txns: 4, ..config.clone() }).await.unwrap();
        let refused = Server::start(config.clone()).await.err().unwrap();
        assert!(refused.to_string().contains("is in use by process"), "{refused}");
        let mut client = TestClient::connect(server.address()).await;
        for number in 0..20 {
            client.create(&format!("/{round}-{number}"), "x").await.response.unwrap();
        }
        client.call(&get("/0-0")).await.response.unwrap();
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lost_its_data_serves_the_clients_of_the_lost_data() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    let last_zxid_seen = client.create("/a", "lost").await.header.zxid;
    let TestServer { server, config, clock, .. } = server;
    server.stop().await;
    clock.advance(Duration::from_secs(1));
    let server = TestServer::start_on(config, MemoryDisk::new(2), clock).await.unwrap();
    let request = ConnectRequest { last_zxid_seen, ..client::new_session() };
    assert!(TestClient::connect_with(server.server.address(), &request).await.is_some());
}
