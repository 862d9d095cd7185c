//! Limits on the requests and resources of clients.

use bytes::{BufMut, BytesMut};
use znodefs_wire::request::put_request;
use znodefs_wire::{AddWatchMode, ErrorCode, OpCode, Request, put_frame};

use super::client::{get, set};
use super::*;
use crate::replica::local_request::{Pace, answer_queued};
use crate::shared::connection::{OUTBOX_HARD_LIMIT, Phase, RawRequest, UnansweredRequest};

#[tokio::test(flavor = "multi_thread")]
async fn only_frames_above_the_limit_close_the_connection() {
    let mut config = config();
    config.frame_length_max = 2000;
    let server = TestServer::start_with(config).await;
    let mut other = server.client().await;
    other.create("/a", "").await.response.unwrap();
    let frame = |length: usize| {
        // Header, path, version, and the data's own length.
        let data = vec![b'x'; length - 8 - 6 - 4 - 4];
        let request = Request::SetData { path: "/a", data: Some(data.into()), version: -1 };
        let mut out = BytesMut::new();
        put_request(&mut out, 1, &request);
        assert_eq!(out.len(), 4 + length);
        out
    };
    let mut client = server.client().await;
    client.send_bytes(&frame(2000)).await;
    client.receive(&set("/a", "")).await.unwrap().response.unwrap();
    client.send_bytes(&frame(2001)).await;
    assert!(client.is_closed_silently().await);
    for length in [-1, i32::MIN, i32::MAX] {
        let mut client = server.client().await;
        client.send_bytes(&length.to_be_bytes()).await;
        assert!(client.is_closed_silently().await);
    }
    assert_eq!(other.call(&get("/a")).await.stat().data_length, 2000 - 22);
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_operations_close_the_connection() {
    let server = TestServer::start().await;
    // check outside of a multi, deleteContainer, createSession, error, and an unknown one.
    for op_code in [13, 20, -10, -1, 4711] {
        let mut client = server.client().await;
        let mut out = BytesMut::new();
        put_frame(&mut out, |out| {
            out.put_i32(7);
            out.put_i32(op_code);
            out.put_slice(&[0, 0, 0, 2, b'/', b'a', 0, 0, 0, 0]);
        });
        client.send_bytes(&out).await;
        let reply = client.receive(&Request::Ping).await.unwrap();
        assert_eq!((reply.header.xid, reply.error()), (7, Some(ErrorCode::Unimplemented)));
        assert!(client.is_closed_silently().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_are_answered_in_order() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    let mut out = BytesMut::new();
    for (xid, op_code) in [(1, 5), (2, 4), (3, 14), (4, 9)] {
        put_frame(&mut out, |out| {
            out.put_i32(xid);
            out.put_i32(op_code);
            out.put_slice(&[0, 0]);
        });
    }
    client.send_bytes(&out).await;
    for xid in 1..=4 {
        let reply = client.receive(&Request::Ping).await.unwrap();
        assert_eq!((reply.header.xid, reply.error()), (xid, Some(ErrorCode::MarshallingError)));
    }
    let mut short = server.client().await;
    short.send_bytes(&[0, 0, 0, 3, 1, 2, 3]).await;
    assert!(short.is_closed_silently().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_connections_per_address_is_limited() {
    let mut config = config();
    config.connections_per_address_max = 2;
    let server = TestServer::start_with(config).await;
    let first = server.client().await;
    let _second = server.client().await;
    let mut third = TestClient::open(server.server.address()).await;
    assert!(third.is_closed_silently().await);
    drop(first);
    let address = server.server.address();
    wait_until("there is room again", async || {
        TestClient::connect_with(address, &super::client::new_session()).await.is_some()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_never_reads_is_disconnected() {
    let server = TestServer::start().await;
    let mut writer = server.client().await;
    // Paths of 60,000 characters make events of that length.
    let path = format!("/{}", "x".repeat(60_000));
    writer.create(&path, "").await.response.unwrap();
    let mut deaf = server.client().await;
    let mode = AddWatchMode::Persistent.code();
    deaf.call(&Request::AddWatch { path: &path, mode }).await.response.unwrap();
    let rounds = OUTBOX_HARD_LIMIT / 60_000 + 400;
    for _ in 0..rounds.div_ceil(50) {
        let batch = vec![set(&path, "y"); 50];
        writer.send(&batch).await;
        for request in &batch {
            writer.receive(request).await.unwrap().response.unwrap();
        }
    }
    wait_until("it is given up", async || server.server.shared().connections.len() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_connections_need_a_token() {
    let mut config = config();
    config.limits.connections =
        crate::config::limits::Rate { tokens: 2, fill_count: 1, fill_ms: 2000 };
    let server = TestServer::start_with(config).await;
    for (seconds, tokens) in [(0, 2), (1, 0), (1, 1), (9, 2)] {
        server.advance(Duration::from_secs(seconds)).await;
        for _ in 0..tokens {
            server.client().await;
        }
        assert!(server.refuses_a_client().await, "after {seconds} s");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_a_large_pending_value_wait_until_the_client_reads() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.create("/a", "").await.response.unwrap();
    client.create("/b", "").await.response.unwrap();
    let data = Some(vec![b'x'; 1_000_000].into());
    let large = Request::SetData { path: "/a", data, version: -1 };
    let requests = [vec![large], vec![get("/a"); 100], vec![set("/b", "")]].concat();
    client.send(&requests).await;
    let connection = server.server.shared().connections.all().remove(0);
    for request in &requests {
        client.receive(request).await.unwrap().response.unwrap();
        let unsent = connection.outbox().buffer.len();
        assert!(unsent < 4 << 20, "{unsent} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_that_outgrow_their_estimate_stay_within_the_budget() {
    let mut config = config();
    config.limits.buffer_bytes = 16 << 20;
    let server = TestServer::start_with(config).await;
    let mut writer = server.client().await;
    let data = Some(vec![b'x'; 1_000_000].into());
    writer.create("/a", "").await.response.unwrap();
    writer.call(&Request::SetData { path: "/a", data, version: -1 }).await.response.unwrap();
    let shared = server.server.shared();
    let peer = "127.0.0.2:1".parse().unwrap();
    let connection = shared.connections.admit(peer, 0, 0).unwrap();
    let (tree, mut watches) = (shared.database.tree.read(), shared.database.watches.lock());
    let mut outbox = connection.outbox();
    outbox.phase = Phase::Established;
    let mut frame = BytesMut::new();
    put_request(&mut frame, 1, &get("/a"));
    let (op_code, body) = (OpCode::GetData as i32, frame.freeze().slice(12..));
    let request = RawRequest { xid: 1, op_code, body, rights: Arc::default(), received_us: 0 };
    // These were queued while the value was empty, and a write of the same client follows them.
    let mut answer = |count| {
        for request in vec![request.clone(); count] {
            outbox.push_pending(UnansweredRequest::Local { request, reply_length: 100 });
        }
        let answered = answer_queued(&tree, &mut watches, &connection, &mut outbox, Pace::All, 0);
        (answered, outbox.overflowed)
    };
    assert_eq!(answer(6), (6, false));
    assert!(shared.limits.buffers.used_bytes() > 4 << 20, "the replies count");
    assert_eq!(answer(300), (3, true), "an address has half of the budget");
}
