//! Lets the harness's clients, which have no TLS, reach a replica that requires a certificate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use znodefs::tls::{StoreFile, Transport, Verifier, certified_key, provider, store};

use super::files::Identity;

/// Forwards plain connections through TLS until it is dropped.
pub(super) struct Gateway {
    _runtime: Runtime,
}

impl Gateway {
    pub(super) fn start(address: &str, server: &str, identity: &Identity) -> Gateway {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build();
        let runtime = runtime.expect("a thread");
        let listener = runtime.block_on(TcpListener::bind(address)).expect("a free port");
        let server = server.parse().expect("IP:PORT");
        let config = Arc::new(configuration(identity));
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server, config.clone()));
            }
        });
        Gateway { _runtime: runtime }
    }
}

fn configuration(identity: &Identity) -> ClientConfig {
    let verifier = Verifier::load(&StoreFile::new(&identity.authority, "authority"));
    let credentials = store::credentials(&StoreFile::new(&identity.certificate, "certificate"));
    let key = certified_key(credentials.expect("a certificate")).expect("its key");
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier.expect("an authority")))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
}

async fn forward(client: TcpStream, to: SocketAddr, config: Arc<ClientConfig>) -> io::Result<()> {
    let mut client = Transport::new(client);
    let mut server = Transport::new(TcpStream::connect(to).await?);
    client.tcp().set_nodelay(true)?;
    server.tcp().set_nodelay(true)?;
    let session = ClientConnection::new(config, to.ip().into()).map_err(io::Error::other)?;
    server.start_tls(session.into()).await?;
    let mut requests = BytesMut::new();
    let mut replies = BytesMut::new();
    loop {
        requests.reserve(64 << 10);
        let (data, receiver) = tokio::select! {
            read = client.read(&mut requests) => (requests.split_to(read?), &mut server),
            read = server.read(&mut replies) => (replies.split_to(read?), &mut client),
        };
        if data.is_empty() {
            return Ok(());
        }
        receiver.write_all(&data).await?;
    }
}
