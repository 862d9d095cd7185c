//! SASL logins, and clients that must authenticate.

use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use znodefs_core::scheme::SchemeSet;
use znodefs_wire::digest_md5::respond;
use znodefs_wire::{Acl, Decoder, ErrorCode, ReplyHeader, Request, Response};

use super::client::{get, set};
use super::*;
use crate::config::sasl::{PrincipalForm, SaslConfig};

const USERS: &str = "Server { org.apache.zookeeper.server.auth.DigestLoginModule required \
                     user_bob=\"secret\" user_admin=\"root\"; };";

fn config_with_users(directory: &std::path::Path, mode: u32, named_by: &str) -> ServerConfig {
    let file = directory.join("jaas.conf");
    std::fs::write(&file, USERS).unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
    let (named_by, section) = (named_by.into(), "Server".into());
    let (super_password, principal) = (None, PrincipalForm::default());
    let sasl = Some(SaslConfig { file, named_by, section, super_password, principal });
    ServerConfig { sasl, ..config() }
}

/// Starts a replica with the users of [`USERS`].
async fn start(change: impl FnOnce(&mut ServerConfig)) -> TestServer {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config_with_users(directory.path(), 0o600, "a test");
    config.authentication.schemes = SchemeSet::default().with("sasl");
    config.authentication.sasl_superusers = vec!["admin".into()];
    change(&mut config);
    TestServer::start_with(config).await
}

fn token(token: impl Into<Bytes>) -> Request<'static> {
    Request::Sasl { token: token.into() }
}

/// Receives a reply with a token.
async fn receive_token(client: &mut TestClient) -> (i32, Bytes) {
    let frame = client.receive_frame().await.expect("a reply");
    let mut decoder = Decoder::new(&frame);
    let header = ReplyHeader::decode(&mut decoder).unwrap();
    let token = decoder.read_buffer().unwrap().unwrap_or_default();
    (header.error, token)
}

/// Begins a login and returns the token that ends it.
async fn begin(client: &mut TestClient, user: &str, password: &str) -> Bytes {
    client.send(&[token("")]).await;
    let (error, challenge) = receive_token(client).await;
    assert_eq!(error, 0);
    respond(&challenge, user, password, "nonce").unwrap().0.into()
}

async fn log_in(client: &mut TestClient, user: &str, password: &str) -> (i32, Bytes) {
    let answer = begin(client, user, password).await;
    client.send(&[token(answer)]).await;
    receive_token(client).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_counts_for_the_requests_after_it() {
    let server = start(|_| {}).await;
    let mut admin = server.client().await;
    log_in(&mut admin, "admin", "root").await;
    admin.create("/a", "x").await.response.unwrap();
    let acl = Acl::parse_list("sasl:bob:rw").unwrap();
    admin.call(&Request::SetAcl { path: "/a", acl, version: -1 }).await.response.unwrap();
    admin.call(&set("/a", "by a superuser")).await.response.unwrap();

    let mut bob = server.client().await;
    let answer = begin(&mut bob, "bob", "secret").await;
    // The reply to the login overtakes those to earlier writes, as in ZooKeeper.
    let first = bob.send(&[set("/a", "1"), token(answer), set("/a", "2"), get("/a")]).await;
    let mut errors = Vec::new();
    for _ in 0..4 {
        let frame = bob.receive_frame().await.unwrap();
        let header = ReplyHeader::decode(&mut Decoder::new(&frame)).unwrap();
        errors.push((header.xid - first, header.error));
    }
    errors.sort_unstable();
    assert_eq!(errors, [(0, ErrorCode::NoAuth.code()), (1, 0), (2, 0), (3, 0)]);
    let Response::WhoAmI(identities) = bob.call(&Request::WhoAmI).await.response.unwrap() else {
        panic!("no identities");
    };
    assert_eq!((identities[1].scheme.as_str(), identities[1].user.as_str()), ("sasl", "bob"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_password_closes_the_connection_and_delays_the_next_login() {
    let server = start(|_| {}).await;
    let mut guessing = server.client().await;
    let (error, proof) = log_in(&mut guessing, "bob", "wrong").await;
    assert_eq!((error, proof), (ErrorCode::AuthFailed.code(), Bytes::new()));
    assert!(guessing.is_closed_silently().await);
    assert_eq!(server.server.shared().metrics.auth_failures.get(), 1);

    let mut next = server.client().await;
    let answer = begin(&mut next, "bob", "secret").await;
    next.send(&[token(answer)]).await;
    let mut bystander = server.client().await;
    for _ in 0..100 {
        bystander.call(&Request::Ping).await.response.unwrap();
    }
    let is_early = tokio::time::timeout(Duration::from_millis(20), next.receive_frame()).await;
    assert!(is_early.is_err(), "not delayed");
    server.clock.advance(Duration::from_millis(100));
    let (error, proof) = receive_token(&mut next).await;
    assert!(error == 0 && proof.starts_with(b"rspauth="));
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_instead_of_a_token_ends_the_connection() {
    let server = start(|_| {}).await;
    for garbage in [vec![0xff; 10], vec![b'x'; 100_000], b"username=\"bob\"".to_vec()] {
        let mut client = server.client().await;
        client.send(&[token("")]).await;
        receive_token(&mut client).await;
        client.send(&[token(garbage)]).await;
        server.clock.advance(Duration::from_secs(2));
        assert_eq!(receive_token(&mut client).await.0, ErrorCode::AuthFailed.code());
        assert!(client.is_closed_silently().await);
        server.advance(Duration::from_secs(60)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_without_the_required_login_are_disconnected() {
    let required = Some(SchemeSet::EMPTY.with("sasl"));
    let server = start(|config| {
        config.authentication.required = required;
        // Overruled by the requirement.
        config.authentication.allow_failed_sasl = true;
    })
    .await;
    let refused = ErrorCode::SessionClosedRequireSaslAuth;
    for request in [get("/"), Request::Ping, set("/", "x")] {
        let mut client = server.client().await;
        assert_eq!(client.call(&request).await.error(), Some(refused), "{request:?}");
        assert!(client.is_closed_silently().await);
    }
    let mut wrong = server.client().await;
    assert_eq!(log_in(&mut wrong, "bob", "wrong").await.0, refused.code());
    assert!(wrong.is_closed_silently().await);
    server.advance(Duration::from_secs(61)).await;
    let mut bob = server.client().await;
    log_in(&mut bob, "bob", "secret").await;
    bob.call(&get("/")).await.response.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_whose_login_failed_may_be_allowed_to_stay() {
    let server = start(|config| config.authentication.allow_failed_sasl = true).await;
    let mut client = server.client().await;
    assert_eq!(log_in(&mut client, "bob", "wrong").await, (0, Bytes::new()));
    client.call(&get("/")).await.response.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jaas_file_that_others_can_read_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let named_by = "zoo.cfg:3: java.security.auth.login.config";
    let config = config_with_users(directory.path(), 0o644, named_by);
    let clock = Arc::new(ManualClock::at(START_MS));
    let failed = TestServer::start_on(config, MemoryDisk::new(1), clock).await;
    let message = failed.err().expect("an error").to_string();
    assert!(message.starts_with("zoo.cfg:3: ") && message.contains("chmod 600"), "{message}");
}
