//! Four-letter words, with which servers answer questions about their state without a session.

pub mod answer;

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::TcpStream;

use crate::error::ConnectionFailure;
use crate::tls::{ClientTls, Transport, is_tls_alert};

/// The maximum length of an answer in bytes. `cons` takes about 200 for each client.
const ANSWER_LENGTH_MAX: usize = 32 << 20;

/// Sends a four-letter word such as `srvr` to a server and returns the answer.
///
/// It needs no session, and has no time limit. Dropping the future closes its connection.
pub async fn four_letter_word(
    (host, port): (&str, u16),
    word: &str,
    tls: Option<&ClientTls>,
) -> io::Result<String> {
    ask(TcpStream::connect((host, port)).await?, host, word, tls).await
}

/// Like [`four_letter_word`], but fails with [`io::ErrorKind::TimedOut`] after `limit`. That error
/// says if the time ran out in the TLS handshake.
#[doc(hidden)]
pub async fn four_letter_word_within(
    limit: Duration,
    (host, port): (&str, u16),
    word: &str,
    tls: Option<&ClientTls>,
) -> io::Result<String> {
    let mut step = String::new();
    let answer = async {
        let stream = TcpStream::connect((host, port)).await?;
        step = format!(": {}", ConnectionFailure::HANDSHAKE_STALLED);
        let transport = open(stream, host, tls).await?;
        step.clear();
        exchange(transport, word).await
    };
    let answer = tokio::time::timeout(limit, answer).await;
    answer.unwrap_or_else(|_| {
        let reason = format!("no answer within {} s{step}", limit.as_secs_f64());
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    })
}

/// Like [`four_letter_word`], on a new connection to one of the addresses of `host`.
pub(super) async fn ask(
    stream: TcpStream,
    host: &str,
    word: &str,
    tls: Option<&ClientTls>,
) -> io::Result<String> {
    exchange(open(stream, host, tls).await?, word).await
}

async fn open(stream: TcpStream, host: &str, tls: Option<&ClientTls>) -> io::Result<Transport> {
    // Otherwise the word waits 40 ms for the delayed acknowledgement of the handshake's last message.
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => tls.connect(host, stream).await.map_err(io::Error::other),
        None => Ok(Transport::new(stream)),
    }
}

async fn exchange(mut transport: Transport, word: &str) -> io::Result<String> {
    transport.write_all(word.as_bytes()).await?;
    let mut answer = BytesMut::new();
    while answer.len() < ANSWER_LENGTH_MAX {
        if transport.read(&mut answer).await? == 0 {
            break;
        }
    }
    if is_tls_alert(&answer, &transport) {
        return Err(io::Error::other(ConnectionFailure::REQUIRES_TLS));
    }
    String::from_utf8(answer.into()).map_err(|error| io::Error::other(error.utf8_error()))
}
