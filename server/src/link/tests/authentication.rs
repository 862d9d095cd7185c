//! Tests of the authentication of peers by certificates and shared secrets.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;
use crate::config::tls::{QuorumKeys, QuorumTlsConfig, StoreFile};
use crate::security::tls::tests::{Authority, quorum_tls};

fn endpoint(id: u32, tls: &Arc<QuorumTls>) -> Endpoint {
    let options = LinkOptions {
        accepts_unknown: true,
        own_addresses: vec!["zoo1.example:2888".into()],
        ..options(id, Some(Arc::clone(tls)))
    };
    Endpoint::new(options, ENSEMBLE)
}

/// Connects as replica `id`; returns the reason if the connection is rejected.
async fn claim(acceptor: &Arc<QuorumTls>, dialler: &Arc<QuorumTls>, id: u32) -> Option<String> {
    let members = HashMap::from([
        (ServerId(2), vec!["zoo2.example:2888".to_string()]),
        (ServerId(3), vec!["zoo3.example:2888".to_string(), "10.0.0.3:2888".to_string()]),
    ]);
    let (acceptor, dialler) = (endpoint(1, acceptor), endpoint(id, dialler));
    let listener = TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = [listener.local_addr().unwrap().to_string()];
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        acceptor.accept(stream, &members, |_| None).await.err().map(|error| error.to_string())
    };
    let (here, there) = tokio::join!(accepting, dialler.dial(ServerId(1), &address));
    assert_eq!(here.is_some(), there.is_err());
    if let (Some(here), Err(there)) = (&here, there) {
        assert!(there.reason.contains(here), "the errors differ: {here}; {}", there.reason);
    }
    here
}

#[tokio::test]
async fn a_certificate_authenticates_only_its_own_host() {
    let authority = Authority::new("one");
    let acceptor = with_certificate_for(&authority, "127.0.0.1", true);
    // A host, the IDs that its certificate may claim, and others. 9 is not a member.
    let cases: [(&str, &[u32], &[u32]); 5] = [
        ("zoo2.example", &[2, 9], &[3]),
        ("zoo3.example", &[3, 9], &[2]),
        ("10.0.0.3", &[3, 9], &[2]),
        ("zoo1.example", &[9], &[2, 3]),
        ("printer.example", &[], &[2, 3, 9]),
    ];
    for (host, accepted, rejected) in cases {
        let dialler = with_certificate_for(&authority, host, true);
        for id in accepted {
            assert_eq!(claim(&acceptor, &dialler, *id).await, None, "{host} as {id}");
        }
        for id in rejected {
            let reason = claim(&acceptor, &dialler, *id).await.expect(host);
            assert!(reason.contains(&format!("is for {host}, not for")), "{host}: {reason}");
            assert_eq!(reason.contains("not a member"), *id == 9, "{host}: {reason}");
        }
    }
    let trusting = with_certificate_for(&authority, "127.0.0.1", false);
    let printer = with_certificate_for(&authority, "printer.example", true);
    assert_eq!(claim(&trusting, &printer, 2).await, None, "clientHostnameVerification=false");
}

const SECRET: &str = "a secret of at least thirty-two characters";
const OTHER: &str = "another secret of at least that many characters";

fn secret_file(directory: &Path, text: &str, mode: u32) -> QuorumTlsConfig {
    let path = directory.join("secret");
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
    let named_by = "zoo.cfg:7: quorum.secretFile".into();
    let keys = QuorumKeys::Secret(StoreFile { path, named_by, password: None });
    QuorumTlsConfig { keys, dials: true, accepts_plaintext: false }
}

fn with_secret(text: &str, required: bool) -> Option<Arc<QuorumTls>> {
    let directory = tempfile::tempdir().unwrap();
    let config = secret_file(directory.path(), text, 0o600);
    Some(QuorumTls::load(&QuorumTlsConfig { accepts_plaintext: !required, ..config }).unwrap())
}

async fn assert_connect(one: Option<Arc<QuorumTls>>, two: Option<Arc<QuorumTls>>) {
    let mut one = replica_with(1, ENSEMBLE, 1 << 20, one).await;
    let mut two = replica_with(2, ENSEMBLE, 1 << 20, two).await;
    connect(&mut one, &mut two).await;
    assert!(one.links.send(ServerId(2), b"proposal"));
    let LinkEvent::Message { payload, .. } = two.next().await else { panic!("no message") };
    assert_eq!(payload, b"proposal");
}

#[tokio::test]
async fn only_replicas_with_the_same_secret_connect() {
    assert_connect(with_secret(SECRET, true), with_secret(SECRET, true)).await;
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("one");
    let certificate = || Some(quorum_tls(directory.path(), &authority, &[&authority], false));
    let ours = || with_secret(SECRET, true);
    let mixed = "one side has a certificate";
    let cases = [
        ("another secret", ours(), with_secret(OTHER, true), "quorum.secretFile", "secret"),
        ("no secret", ours(), None, "does not use TLS", "TLS is required"),
        ("a certificate", ours(), certificate(), mixed, ""),
        ("a certificate here", certificate(), ours(), mixed, ""),
    ];
    for (case, acceptor, dialler, here, there) in cases {
        let (said_here, said_there) = tls_errors(acceptor, dialler).await;
        assert!(said_here.contains(here), "{case}, acceptor: {said_here}");
        assert!(said_there.contains(there), "{case}, dialler: {said_there}");
    }
}

#[tokio::test]
async fn a_secret_can_be_introduced_and_replaced_by_rolling_restarts() {
    let optional = || with_secret(SECRET, false);
    let required = || with_secret(SECRET, true);
    let both = || with_secret(&format!("{SECRET}\n{OTHER}\n"), true);
    let new_first = || with_secret(&format!("# new\n{OTHER}\n{SECRET}\n"), true);
    for (one, two) in [
        (None, optional()),
        (optional(), None),
        (optional(), optional()),
        (optional(), required()),
        (required(), optional()),
        (required(), both()),
        (both(), new_first()),
        (new_first(), with_secret(OTHER, true)),
    ] {
        assert_connect(one, two).await;
    }
}

#[tokio::test]
async fn readable_or_short_secrets_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    for (text, mode, reason) in [
        (SECRET, 0o640, "chmod 600"),
        (SECRET, 0o604, "chmod 600"),
        ("short", 0o600, "shorter than 32 characters"),
        (&format!("{SECRET}\nshort\n"), 0o600, "secret 2 is shorter"),
        ("\n# none\n", 0o600, "openssl rand"),
    ] {
        let config = secret_file(directory.path(), text, mode);
        let message = QuorumTls::load(&config).expect_err(reason).to_string();
        assert!(message.starts_with("zoo.cfg:7: quorum.secretFile=/"), "{message}");
        assert!(message.contains(reason), "{message}");
        assert!(!message.contains(SECRET), "{message}");
    }
}
