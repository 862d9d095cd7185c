//! Both ends of a connection on loopback, with small socket buffers.

use std::sync::Arc;

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::tls::{ClientFiles, ClientTls, errors};

/// Returns connected sockets that accept little data without blocking.
async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_send_buffer_size(4 << 10).unwrap();
    let dialled = socket.connect(listener.local_addr().unwrap()).await.unwrap();
    (dialled, listener.accept().await.unwrap().0)
}

/// Performs the handshake of a client at `host` with a server that has a certificate for
/// `localhost`.
async fn connect(host: &str) -> (Result<Transport, String>, io::Result<Transport>) {
    let own = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let authorities = directory.path().join("ca.pem");
    std::fs::write(&authorities, own.cert.pem()).unwrap();
    let tls = ClientTls::load(ClientFiles { authorities, certificate: None, key: None }).unwrap();
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let provider = Arc::new(crate::tls::provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key.into())
        .unwrap();
    let (client, server) = pair().await;
    let accepted = async {
        let mut server = Transport::new(server);
        let session = ServerConnection::new(Arc::new(config)).unwrap();
        server.start_tls(session.into()).await.map(|()| server)
    };
    let (connected, accepted) = tokio::join!(tls.connect(host, client), accepted);
    (connected.map_err(|failure| failure.to_string()), accepted)
}

/// Sends `data` and returns what the other end sends until `data.len()` bytes have arrived.
async fn exchange(transport: &mut Transport, data: &[u8]) -> Vec<u8> {
    let (mut rest, mut received) = (data, BytesMut::new());
    while !rest.is_empty() || received.len() < data.len() {
        match transport.try_write(rest) {
            Ok(count) => rest = &rest[count..],
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
        }
        if !rest.is_empty() || received.len() < data.len() {
            let progress = transport.read_or_writable(&mut received, !rest.is_empty()).await;
            assert_ne!(progress.unwrap(), SocketReady::Read(0));
        }
    }
    received.to_vec()
}

#[tokio::test]
async fn data_beyond_the_socket_buffers_arrives_unchanged_in_both_directions() {
    let data = |seed: u32| -> Vec<u8> {
        (0..3_000_000u32).map(|n| (n.wrapping_mul(seed) >> 13) as u8).collect()
    };
    let (one, two) = (data(2_654_435_761), data(2_246_822_519));
    let (client, server) = connect("localhost").await;
    let plain = pair().await;
    for (mut client, mut server) in
        [(client.unwrap(), server.unwrap()), (Transport::new(plain.0), Transport::new(plain.1))]
    {
        let exchanged = tokio::join!(exchange(&mut client, &one), exchange(&mut server, &two));
        assert!(exchanged.0 == two && exchanged.1 == one);
        let mut rest = BytesMut::new();
        client.finish().await.unwrap();
        assert_eq!(Transport::read(&mut server, &mut rest).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn the_host_name_is_verified() {
    let (client, server) = connect("other.example").await;
    let reason = client.unwrap_err();
    assert_eq!(reason, "the server's certificate is for localhost, not for other.example");
    assert!(errors::of(&server.unwrap_err()).is_some());
}

#[tokio::test]
async fn a_stream_is_whole_with_any_lengths_of_records_and_reads() {
    let data: Vec<u8> = (0..400_000u32).map(|n| (n % 251) as u8).collect();
    for reads in [&[1, 20_000][..], &[16_400, 9000], &[16_384], &[5000], &[300_000, 12]] {
        let (client, server) = connect("localhost").await;
        let (mut client, mut server) =
            (client.unwrap().into_current_runtime().unwrap(), server.unwrap());
        let write = async {
            for part in data.chunks(33_000) {
                server.write_all(part).await.unwrap();
            }
            server.finish().await.unwrap();
        };
        let mut received = Vec::new();
        let read = async {
            for &length in reads.iter().cycle() {
                let mut buffer = vec![0; length];
                match AsyncReadExt::read(&mut client, &mut buffer).await.unwrap() {
                    0 => break,
                    count => received.extend_from_slice(&buffer[..count]),
                }
            }
        };
        tokio::join!(write, read);
        assert!(received == data, "{reads:?}");
    }
}

#[tokio::test]
async fn a_stream_fails_after_its_last_data_if_only_the_socket_was_closed() {
    let (client, server) = connect("localhost").await;
    server.unwrap().write_all(b"last").await.unwrap();
    let mut received = Vec::new();
    let error = client.unwrap().read_to_end(&mut received).await.unwrap_err();
    assert_eq!((&received[..], error.kind()), (&b"last"[..], io::ErrorKind::UnexpectedEof));
}
