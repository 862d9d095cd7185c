//! Asks a server directly with a four-letter word, which works without a quorum or session.

use std::io;
use std::time::Duration;

use znodefs_client as client;
use znodefs_client::ConnectString;
use znodefs_client::tls::ClientTls;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the answer of the server at `address` to `word`. With TLS, also asks without it: the
/// configuration of an ensemble lists ports without TLS, and the answers are no secret.
pub async fn four_letter_word(
    address: &str,
    word: &str,
    tls: Option<&ClientTls>,
) -> io::Result<String> {
    let server: ConnectString = address.parse().map_err(io::Error::other)?;
    let (host, port) = &server.servers[0];
    let ask = async |tls| match client::four_letter_word_within(TIMEOUT, (host, *port), word, tls)
        .await
    {
        Ok(answer) if !answer.is_empty() => Ok(answer),
        Err(error) if error.kind() != io::ErrorKind::ConnectionReset => Err(error),
        _ => Err(io::Error::other(
            "the server closed the connection: it may have reached maxClientCnxns or maxCnxns, \
             or refuse this user or a public address",
        )),
    };
    match ask(tls).await {
        Err(error) if tls.is_some() && error.kind() != io::ErrorKind::TimedOut => {
            ask(None).await.map_err(|_| error)
        }
        answer => answer,
    }
}

/// Returns whether the server at `address` answers with TLS.
pub async fn accepts_tls(address: &str, tls: &ClientTls) -> bool {
    let Ok(server) = address.parse::<ConnectString>() else { return false };
    let (host, port) = &server.servers[0];
    let answer = client::four_letter_word((host, *port), "srvr", Some(tls));
    matches!(tokio::time::timeout(TIMEOUT, answer).await, Ok(Ok(_)))
}
