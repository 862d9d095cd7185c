//! Expiry of sessions, restarts and authentication.

use std::time::Duration;

use bytes::Bytes;
use znodefs_wire::{
    Acl, ConnectRequest, CreateMode, Decoder, ErrorCode, Permissions, ReplyHeader, Request,
    Response, SessionId, Zxid, xid,
};

use super::client::{create, get, new_session, set};
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn only_sessions_without_pings_expire_with_their_ephemerals() {
    let server = TestServer::start().await;
    let mut silent = server.client().await;
    let mut lively = server.client().await;
    silent.call(&create("/silent", "", CreateMode::Ephemeral)).await.response.unwrap();
    lively.call(&create("/lively", "", CreateMode::Ephemeral)).await.response.unwrap();
    for _ in 0..3 {
        server.advance(Duration::from_secs(5)).await;
        lively.call(&Request::Ping).await;
    }
    assert!(silent.is_closed_silently().await);
    assert_eq!(lively.call(&get("/silent")).await.error(), Some(ErrorCode::NoNode));
    lively.call(&get("/lively")).await.response.unwrap();
    let request = silent.reconnect_request();
    let gone = TestClient::connect_with(server.server.address(), &request).await.unwrap();
    assert_eq!(gone.session_id, SessionId(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_do_not_expire_while_the_replica_is_suspended() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    server.clock.advance(Duration::from_secs(3600));
    server.settle().await;
    client.call(&Request::Ping).await;
    server.advance(Duration::from_secs(13)).await;
    assert!(client.is_closed_silently().await, "silence counts again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_without_a_connection_remains_open_until_its_timeout() {
    let server = TestServer::start().await;
    let mut owner = server.client().await;
    owner.call(&create("/e", "", CreateMode::Ephemeral)).await.response.unwrap();
    let request = owner.reconnect_request();
    drop(owner);
    server.advance(Duration::from_secs(9)).await;
    let mut again = TestClient::connect_with(server.server.address(), &request).await.unwrap();
    assert_eq!(again.session_id, request.session_id);
    // Reconnecting renewed the session.
    server.advance(Duration::from_secs(9)).await;
    again.call(&get("/e")).await.response.unwrap();
    drop(again);
    let mut other = server.client().await;
    wait_until("it is gone", async || {
        server.advance(Duration::from_secs(1)).await;
        other.call(&get("/e")).await.error() == Some(ErrorCode::NoNode)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restart_every_session_has_its_full_timeout() {
    let server = TestServer::start().await;
    let mut owner = server.client().await;
    owner.call(&create("/e", "", CreateMode::Ephemeral)).await.response.unwrap();
    let request = owner.reconnect_request();
    server.advance(Duration::from_secs(8)).await;
    let server = server.start_again().await;
    server.advance(Duration::from_secs(9)).await;
    let mut again = TestClient::connect_with(server.server.address(), &request).await.unwrap();
    assert_eq!(again.session_id, request.session_id);
    again.call(&get("/e")).await.response.unwrap();
    assert_ne!(server.client().await.session_id, again.session_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_through_the_old_connection_of_a_moved_session_has_no_effect() {
    let server = TestServer::start().await;
    let mut former = server.client().await;
    former.create("/a", "before").await.response.unwrap();
    // The core handles the new connection before the pending write.
    let request = former.reconnect_request();
    let mut now = TestClient::connect_with(server.server.address(), &request).await.unwrap();
    former.send(&[set("/a", "late")]).await;
    assert!(former.is_closed_silently().await);
    assert_eq!(now.call(&get("/a")).await.data(), "before");
}

#[tokio::test(flavor = "multi_thread")]
async fn authentication_adds_identities() {
    let mut config = config();
    config.authentication.super_digest = Some(znodefs_wire::acl::digest_id("super:secret"));
    let server = TestServer::start_with(config).await;
    let mut bob = server.client().await;
    let auth = |credential: &'static str| Request::Auth {
        scheme: "digest",
        credential: Bytes::from_static(credential.as_bytes()),
    };
    assert_eq!(bob.call(&auth("bob:pw")).await.error(), None);
    let Response::WhoAmI(identities) = bob.call(&Request::WhoAmI).await.response.unwrap() else {
        panic!("no identities");
    };
    let shown: Vec<_> = identities.iter().map(|i| (i.scheme.as_str(), i.user.as_str())).collect();
    assert_eq!(shown, [("ip", "127.0.0.1"), ("digest", "bob")]);

    bob.create("/private", "x").await.response.unwrap();
    let acl = vec![Acl { permissions: Permissions::ALL, scheme: "auth".into(), id: "".into() }];
    bob.call(&Request::SetAcl { path: "/private", acl, version: -1 }).await.response.unwrap();
    let mut other = server.client().await;
    assert_eq!(other.call(&get("/private")).await.error(), Some(ErrorCode::NoAuth));
    assert_eq!(other.call(&set("/private", "y")).await.error(), Some(ErrorCode::NoAuth));
    other.call(&auth("super:secret")).await;
    other.call(&set("/private", "y")).await.response.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_authentication_closes_the_connection() {
    let server = TestServer::start().await;
    for scheme in ["sasl", "unknown-scheme"] {
        let mut client = server.client().await;
        let auth = Request::Auth { scheme, credential: Bytes::from_static(b"x") };
        let mut out = bytes::BytesMut::new();
        znodefs_wire::request::put_request(&mut out, xid::AUTH, &auth);
        client.send_bytes(&out).await;
        let reply = client.receive(&auth).await.unwrap();
        assert_eq!((reply.header.xid, reply.error()), (xid::AUTH, Some(ErrorCode::AuthFailed)));
        assert!(client.is_closed_silently().await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sasl_request_gets_no_token_and_does_not_close_the_connection() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    for token in [&b""[..], b"x"] {
        client.send(&[Request::Sasl { token: Bytes::from_static(token) }]).await;
        let frame = client.receive_frame().await.unwrap();
        let mut decoder = Decoder::new(&frame);
        let header = ReplyHeader::decode(&mut decoder).unwrap();
        assert_eq!((header.zxid, header.error), (Zxid::ZERO, 0));
        assert_eq!(decoder.read_buffer().unwrap(), None);
    }
    client.create("/still-served", "").await.response.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clients_own_ephemerals_are_listed_by_prefix() {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    for path in ["/ab", "/a", "/c"] {
        client.call(&create(path, "", CreateMode::Ephemeral)).await.response.unwrap();
    }
    let reply = client.call(&Request::GetEphemerals { prefix_path: "/a" }).await;
    let Ok(Response::Names(mut names)) = reply.response else { panic!("no names") };
    names.sort();
    assert_eq!(names, ["/a", "/ab"]);
    let count = client.call(&Request::GetAllChildrenNumber { path: "/" }).await;
    assert_eq!(count.response, Ok(Response::Number(6)));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_ids_differ_between_starts() {
    let server = TestServer::start().await;
    let first = server.client().await.session_id;
    let server = server.start_again().await;
    // With the same clock, the ID of the existing session must not be reused.
    let second = server.client().await.session_id;
    assert_ne!(first, second);
    let request = ConnectRequest { timeout_ms: 4000, ..new_session() };
    let third = TestClient::connect_with(server.server.address(), &request).await.unwrap();
    assert_ne!(second, third.session_id);
}
