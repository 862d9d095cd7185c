//! Tests of the SASL login of a session.

use super::*;
use crate::wire::digest_md5::{challenge, verify};

const NONCE: &str = "0123456789abcdef";

/// Opens a connection to a server and returns the client's answer to its challenge.
fn challenged() -> (Harness, Bytes) {
    let mut client = Harness::new(|_| {});
    client.session.sasl = Some(Bytes::from_static(b"bob:secret"));
    client.submit(&get("/a"));
    client.connect();
    assert_eq!(token(&mut client), "");
    let challenge = Response::Token(challenge(NONCE).into());
    client.reply(xid::AUTH, 0, 0, challenge).unwrap();
    let answer = token(&mut client);
    (client, answer)
}

/// Returns the token that the client has sent, and nothing else.
fn token(client: &mut Harness) -> Bytes {
    let mut sent = client.sent_bytes();
    let frame = take_frame(&mut sent, 1000).unwrap().unwrap();
    assert!(sent.is_empty());
    match Request::decode(OpCode::Sasl, &mut Decoder::new(&frame.slice(8..))) {
        Ok(Request::Sasl { token }) => token,
        other => panic!("{other:?}"),
    }
}

#[test]
fn requests_wait_until_both_sides_have_proved_the_password() {
    let (mut client, answer) = challenged();
    assert!(!client.session.is_ready() && client.stream().is_empty());
    let verified = verify(&answer, NONCE, |_| Some("secret")).unwrap();
    assert_eq!(verified.user, "bob");
    client.reply(xid::AUTH, 0, 0, Response::Token(verified.token.into())).unwrap();
    assert!(client.session.is_ready());
    assert_eq!(client.stream(), ["attached 0xabc 6s", "Connected"]);
    assert!(!client.sent_bytes().is_empty(), "the request");
    // A new connection needs a new login.
    client.lose_connection();
    client.connect();
    assert_eq!(token(&mut client), "");
}

#[test]
fn a_failed_login_ends_the_session() {
    for (error, token) in [(-115, ""), (-124, ""), (0, ""), (0, "rspauth=00")] {
        let (mut client, _) = challenged();
        client.reply(xid::AUTH, 0, error, Response::Token(token.into())).unwrap_err();
        assert_eq!(client.stream(), ["AuthFailed"]);
        assert_eq!(
            client.session.final_error(),
            Some(&Error::AuthFailed { scheme: "sasl".into() })
        );
    }
}
