//! Four-letter words, with which servers answer questions about their state without a session.

use std::io;

use bytes::BytesMut;
use tokio::net::TcpStream;

use crate::tls::{ClientTls, REQUIRES_TLS, Transport, is_tls_alert};

/// The maximum length of an answer in bytes.
const ANSWER_LENGTH_MAX: usize = 1 << 20;

/// Sends a four-letter word such as `srvr` to a server and returns the answer.
pub async fn four_letter_word(
    (host, port): (&str, u16),
    word: &str,
    tls: Option<&ClientTls>,
) -> io::Result<String> {
    ask(TcpStream::connect((host, port)).await?, host, word, tls).await
}

/// Like [`four_letter_word`], on a new connection to one of the addresses of `host`.
pub(super) async fn ask(
    stream: TcpStream,
    host: &str,
    word: &str,
    tls: Option<&ClientTls>,
) -> io::Result<String> {
    let mut transport = match tls {
        Some(tls) => tls.connect(host, stream).await.map_err(io::Error::other)?,
        None => Transport::new(stream),
    };
    transport.write_all(word.as_bytes()).await?;
    let mut answer = BytesMut::new();
    while answer.len() < ANSWER_LENGTH_MAX {
        if transport.read(&mut answer).await? == 0 {
            break;
        }
    }
    if is_tls_alert(&answer, &transport) {
        return Err(io::Error::other(REQUIRES_TLS));
    }
    String::from_utf8(answer.into()).map_err(|error| io::Error::other(error.utf8_error()))
}
