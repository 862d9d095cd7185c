//! Long listings, which are produced in slices.

use znodefs_core::tree::LISTED_AT_ONCE_MAX;
use znodefs_wire::request::put_request;
use znodefs_wire::{
    Acl, CreateMode, Decoder, ErrorCode, Permissions, ReplyHeader, Request, Response, Zxid,
    take_frame,
};

use super::client::create;
use super::*;
use crate::net::client_connection::{ClientConnection, WaitReason};
use crate::shared::connection::Phase;

/// A connection without a socket.
struct Lister {
    client: ClientConnection,
    output: bytes::BytesMut,
}

impl Lister {
    fn connect(server: &TestServer) -> Lister {
        let shared = Arc::clone(server.server.shared());
        let peer = "127.0.0.1:1".parse().unwrap();
        let connection = shared.connections.admit(peer, 0, START_MS).unwrap();
        let client = ClientConnection::new(shared, connection);
        client.connection().outbox().phase = Phase::Established;
        Lister { client, output: bytes::BytesMut::new() }
    }

    /// Processes requests until the connection would yield or wait.
    fn work(&mut self) -> WaitReason {
        let output = &mut self.output;
        let mut write = |bytes: &[u8]| {
            output.extend_from_slice(bytes);
            Ok(bytes.len())
        };
        self.client.work(&mut write).unwrap();
        self.client.waits_for().unwrap()
    }

    fn ask(&mut self, request: &Request<'_>) {
        put_request(self.client.input(), 1, request);
    }

    /// Returns the sorted names in the reply and its zxid.
    fn names(&mut self, request: &Request<'_>) -> Result<(Vec<String>, Zxid), ErrorCode> {
        let frame = take_frame(&mut self.output, usize::MAX).unwrap().expect("a whole reply");
        assert!(self.output.is_empty());
        let mut decoder = Decoder::new(&frame);
        let header = ReplyHeader::decode(&mut decoder).unwrap();
        if let Some(error) = ErrorCode::from_code(header.error) {
            return Err(error);
        }
        let response = Response::decode(request.op_code(), &mut decoder).unwrap();
        assert_eq!(decoder.remaining(), 0);
        let mut names = match response {
            Response::Names(names) => names,
            Response::Children { names, stat } => {
                assert_eq!(stat.num_children as usize, names.len());
                names
            }
            other => panic!("no names in {other:?}"),
        };
        names.sort();
        Ok((names, header.zxid))
    }
}

/// Starts a server with a long listing of `/many` and a client.
async fn server_with_many() -> (TestServer, TestClient) {
    let server = TestServer::start().await;
    let mut client = server.client().await;
    client.create("/many", "").await;
    let paths: Vec<String> =
        (0..LISTED_AT_ONCE_MAX / 100 + 10).map(|number| format!("/many/{number:0100}")).collect();
    for part in paths.chunks(1000) {
        let creates = part.iter().map(|path| create(path, "", CreateMode::Persistent)).collect();
        client.call(&Request::Multi(creates)).await.response.unwrap();
    }
    (server, client)
}

/// Returns the children of `/many` from the tree.
fn children(server: &TestServer) -> (Vec<String>, Zxid) {
    let tree = server.server.shared().database.tree.read();
    let mut names: Vec<String> =
        tree.node("/many").unwrap().children().map(str::to_string).collect();
    names.sort();
    (names, tree.last_applied())
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_applied_during_a_long_listing_which_shows_the_final_children() {
    let (server, mut writer) = server_with_many().await;
    let requests = [
        Request::GetChildren { path: "/many", watch: true },
        Request::GetChildren2 { path: "/many", watch: true },
    ];
    for (round, request) in requests.iter().enumerate() {
        let mut lister = Lister::connect(&server);
        lister.ask(request);
        let mut turns = 0;
        while lister.work() == WaitReason::Turn {
            turns += 1;
            assert!(lister.output.is_empty());
            // Every change restarts it, but only a few times.
            let path = format!("/many/{round}-{turns}");
            writer.create(&path, "").await.response.unwrap();
            let first = format!("/many/{:0100}", round * 100 + turns);
            let delete = Request::Delete { path: &first, version: -1 };
            writer.call(&delete).await.response.unwrap();
        }
        assert!((1..10).contains(&turns), "{turns} slices");
        assert_eq!(lister.names(request), Ok(children(&server)));
        let watches = || server.server.shared().database.watches.lock().watch_count();
        assert_eq!(watches(), 1);
        writer.create(&format!("/many/{round}-event"), "").await.response.unwrap();
        assert_eq!(watches(), 0, "its watch is for the next change");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_listing_fails_if_the_client_loses_the_read_permission() {
    let (server, mut writer) = server_with_many().await;
    let request = Request::GetChildren { path: "/many", watch: false };
    let mut lister = Lister::connect(&server);
    lister.ask(&request);
    assert_eq!(lister.work(), WaitReason::Turn);
    let acl = vec![Acl::world(Permissions::WRITE)];
    writer.call(&Request::SetAcl { path: "/many", acl, version: -1 }).await.response.unwrap();
    while lister.work() == WaitReason::Turn {}
    assert_eq!(lister.names(&request), Err(ErrorCode::NoAuth));
    assert_eq!(server.server.shared().limits.buffers.used_bytes(), 0);
}
