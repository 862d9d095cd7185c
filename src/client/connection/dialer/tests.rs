//! The dialer with name servers that fail or hang.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use tokio::net::TcpListener;

use super::*;

const LIMIT: Duration = Duration::from_secs(30);

/// A dialer for the name `zk`, whose lookups each wait for the next answer from the test.
struct Fixture {
    dialer: Dialer,
    answers: mpsc::Sender<Answer>,
    lookups: Arc<AtomicUsize>,
    listener: TcpListener,
}

impl Fixture {
    async fn new(other_servers: &[SocketAddr]) -> Fixture {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut servers = vec![("zk".to_string(), listener.local_addr().unwrap().port())];
        servers.extend(other_servers.iter().map(|other| (other.ip().to_string(), other.port())));
        let mut dialer = Dialer::new(HostList::new(servers, 1), Attempts::default(), None, LIMIT);

        let (answers, next_answer) = mpsc::channel();
        let next_answer = Mutex::new(next_answer);
        let lookups = Arc::new(AtomicUsize::new(0));
        let counter = lookups.clone();
        dialer.resolver = Resolver::with(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            next_answer.lock().unwrap().recv().unwrap_or_else(|_| failure())
        });
        Fixture { dialer, answers, lookups, listener }
    }

    /// Returns a dialer that has connected once.
    async fn after_a_connection() -> Fixture {
        let mut fixture = Fixture::new(&[]).await;
        fixture.answers.send(Ok(vec![fixture.listener.local_addr().unwrap()])).unwrap();
        assert!(!fixture.connect(Purpose::OpenSession, LIMIT).await.unwrap().is_remembered);
        fixture.dialer.stop_dialing(LIMIT);
        fixture
    }

    async fn connect(&mut self, purpose: Purpose, limit: Duration) -> Option<CandidateAddress> {
        let connected = async {
            loop {
                if let Dialed::Connected(candidate, _) = self.dialer.next(purpose).await {
                    return candidate;
                }
            }
        };
        tokio::time::timeout(limit, connected).await.ok()
    }
}

fn failure() -> Answer {
    Err("no such name".into())
}

#[tokio::test]
async fn a_session_is_resumed_at_the_last_address_after_a_failure_or_during_a_hang() {
    for fails in [true, false] {
        let mut fixture = Fixture::after_a_connection().await;
        if fails {
            fixture.answers.send(failure()).unwrap();
        }
        assert!(fixture.connect(Purpose::ResumeSession, LIMIT).await.unwrap().is_remembered);
    }
}

#[tokio::test]
async fn no_session_is_opened_at_the_last_address_and_a_hanging_lookup_is_not_repeated() {
    let mut fixture = Fixture::after_a_connection().await;
    fixture.answers.send(failure()).unwrap();
    assert!(fixture.connect(Purpose::OpenSession, 3 * SLOW_LOOKUP).await.is_none());
    assert!(fixture.lookups.load(Ordering::Relaxed) <= 3);

    fixture.answers.send(Ok(vec![fixture.listener.local_addr().unwrap()])).unwrap();
    assert!(!fixture.connect(Purpose::OpenSession, LIMIT).await.unwrap().is_remembered);
}

#[tokio::test]
async fn a_fresh_answer_replaces_the_last_address() {
    let mut fixture = Fixture::after_a_connection().await;
    let remembered = fixture.connect(Purpose::ResumeSession, LIMIT).await.unwrap();
    let moved = SocketAddr::from(([127, 0, 0, 2], remembered.address.port()));
    let _listener = TcpListener::bind(moved).await.unwrap();

    let answer = fixture.dialer.resolver.look_up("zk", moved.port());
    fixture.answers.send(Ok(vec![moved])).unwrap();
    answer.await.unwrap();
    fixture.dialer.prefer(remembered);
    assert_eq!(fixture.connect(Purpose::ResumeSession, LIMIT).await.unwrap().address, moved);
}

#[tokio::test]
async fn other_servers_are_tried_again_while_a_lookup_hangs() {
    let refusing = tokio::net::TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = refusing.local_addr().unwrap();
    let mut fixture = Fixture::new(&[address]).await;
    assert!(matches!(fixture.dialer.next(Purpose::OpenSession).await, Dialed::Failed(..)));

    let _listener = refusing.listen(1).unwrap();
    assert_eq!(fixture.connect(Purpose::OpenSession, LIMIT).await.unwrap().address, address);
}

#[test]
fn a_rejection_counts_once_no_other_server_may_accept_the_key() {
    let revoked = ConnectionFailure::new(FailureKind::Revoked, "revoked");
    let refused = ConnectionFailure::from("connection refused");
    for (first, second, expected) in [
        (&revoked, revoked.clone(), true),
        (&revoked, refused.clone(), true),
        (&revoked, ConnectionFailure::CLOSED_IN_HANDSHAKE, true),
        (&revoked, ConnectionFailure::CONNECTING, false),
        (&revoked, ConnectionFailure::CLOSED, false),
        (&revoked, ConnectionFailure::new(FailureKind::Expired, "expired"), false),
        (&refused, refused.clone(), false),
    ] {
        let attempts = Attempts::default();
        attempts.set_reason("zk1", first.clone());
        attempts.set_reason("zk2", second.clone());
        let verdict = attempts.all_reached_failed_as(&[FailureKind::Revoked]);
        assert_eq!(verdict, expected, "{first}, {second}");
    }
}
