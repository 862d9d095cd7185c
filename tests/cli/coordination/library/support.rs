//! Runs asynchronous tests of the library against real servers.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use znodefs::client::{Client, ClientOptions, Delivery, Operations};
use znodefs_tests::Proxy;

use crate::world::{SOON, Service};

/// Allows short sessions, and long ones for a loaded machine.
pub const SETTINGS: &str = "tickTime=200\nmaxSessionTimeout=60000\nmaxClientCnxns=0\n";

/// Makes each function of a [`Service`] a test on `znoded`. On ZooKeeper, which starts slowly, they
/// are one test, so each uses paths of its own.
macro_rules! on_both_servers {
    ($($name:ident),* $(,)?) => {
        mod znoded {
            use crate::library::support::{SETTINGS, run};
            $(#[test] fn $name() {
                let server = &mut znodefs_tests::Znoded::configured(SETTINGS, "");
                run(super::$name(&crate::world::Service::of(server)));
            })*
        }

        #[test]
        fn all_pass_on_zookeeper() {
            use crate::library::support::{SETTINGS, run};
            let server = &mut znodefs_tests::DebianZooKeeper::configured(SETTINGS, "");
            $(run($name(&crate::world::Service::of(server)));)*
        }
    };
}
pub(crate) use on_both_servers;

/// The clients run on other threads, so the test may block.
pub fn run(test: impl Future<Output = ()>) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.unwrap().block_on(test);
}

#[track_caller]
pub fn soon<F: IntoFuture>(future: F) -> impl Future<Output = F::Output> {
    let caller = std::panic::Location::caller();
    async move {
        let result = tokio::time::timeout(SOON, future).await;
        result.unwrap_or_else(|_| panic!("{caller}: not within {SOON:?}"))
    }
}

pub fn lasting() -> ClientOptions {
    ClientOptions::default().with_session_timeout(Duration::from_secs(60))
}

pub fn renewing() -> ClientOptions {
    ClientOptions { renew_session: true, ..lasting() }
}

pub async fn connect_to(servers: &str, options: ClientOptions) -> Client {
    Client::connect(&servers.parse().unwrap(), options).await.unwrap()
}

pub async fn connect(service: &Service<'_>) -> Client {
    connect_to(&service.server.address(), lasting()).await
}

pub async fn connect_through_proxy(
    service: &Service<'_>,
    options: ClientOptions,
) -> (Client, Proxy) {
    let proxy = Proxy::of(&service.server.address());
    (connect_to(proxy.address(), options).await, proxy)
}

/// Cuts a client off and ends its session. It learns that after [`Proxy::mend`].
pub async fn expire(service: &Service<'_>, client: &Client, proxy: &Proxy) {
    proxy.cut();
    let servers = service.server.address().parse().unwrap();
    let twin = Client::resume(&servers, lasting(), &client.ticket(), &[], |_: Delivery<'_>| {});
    let twin = twin.unwrap();
    twin.sync("/").await.unwrap();
    twin.close().await.unwrap();
}

/// Returns the address of a link that closes its connection in place of the first reply with `text`.
pub async fn losing_reply_with(service: &Service<'_>, text: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, server) = (listener.local_addr().unwrap(), service.server.address());
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let (mut from_server, mut to_server) =
            TcpStream::connect(&server).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await
            && !String::from_utf8_lossy(&buffer[..length]).contains(text)
        {
            to_client.write_all(&buffer[..length]).await.unwrap();
        }
        drop(to_client);

        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&server).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
        }
    });
    address.to_string()
}

/// Polls a future until it has waited `waits` times, and drops it there.
pub async fn drop_after<F: IntoFuture>(mut waits: u64, future: F) -> Option<F::Output> {
    let mut future = pin!(future.into_future());
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Pending if waits == 0 => Poll::Ready(None),
        poll => {
            waits = waits.saturating_sub(1);
            poll.map(Some)
        }
    })
    .await
}
