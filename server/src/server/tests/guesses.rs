//! Wrong superuser passwords delay further attempts from the same address.

use bytes::Bytes;
use znodefs_wire::{ErrorCode, Request};

use super::client::{create, get};
use super::*;

fn auth(credential: &'static str) -> Request<'static> {
    Request::Auth { scheme: "digest", credential: Bytes::from_static(credential.as_bytes()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_wrong_password_correct_ones_are_delayed_too() {
    let mut config = config();
    config.authentication.super_digest = Some(znodefs_wire::acl::digest_id("super:secret"));
    let server = TestServer::start_with(config).await;
    let mut bystander = server.client().await;
    bystander.create("/a", "x").await.response.unwrap();
    for _ in 0..3 {
        server.client().await.call(&auth("bob:wrong")).await.response.unwrap();
    }
    server.client().await.call(&auth("super:wrong")).await.response.unwrap();
    let shared = server.server.shared();
    assert_eq!(shared.metrics.auth_failures.get(), 1);

    // Replies to later requests must not reveal the result early.
    let mut guessing = server.client().await;
    let write = create("/proof", "", znodefs_wire::CreateMode::Persistent);
    guessing.send(&[auth("super:secret"), write.clone()]).await;
    for _ in 0..100 {
        bystander.call(&get("/a")).await.response.unwrap();
        bystander.call(&auth("bob:other")).await.response.unwrap();
    }
    assert_eq!(bystander.call(&get("/proof")).await.error(), Some(ErrorCode::NoNode));
    server.clock.advance(Duration::from_millis(100));
    guessing.receive(&auth("super:secret")).await.expect("a reply").response.unwrap();
    guessing.receive(&write).await.expect("a reply").response.unwrap();
    assert_eq!(shared.metrics.auth_failures.get(), 1);
}
