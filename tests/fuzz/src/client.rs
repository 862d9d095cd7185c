//! A client of a simulated replica. It checks that replies are valid and in the order of its
//! requests.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use znodefs::wire::{
    ConnectRequest, ConnectResponse, Decoder, Encode, ReplyHeader, RequestHeader, Response,
    WatchedEvent, put_frame, take_frame, xid,
};
use znodefs::{OpCode, SessionId, Zxid};
use znodefs_server::harness::{ClientConnection, SharedState, WaitReason, client_connection};

/// A client.
#[derive(Default)]
pub struct Client {
    served: Option<ClientConnection>,
    /// Whether the replica has not processed its connect request yet.
    is_new: bool,
    /// The xids and opcodes of its pending requests, oldest first; `None` after it has sent
    /// arbitrary data.
    asked: Option<VecDeque<(i32, i32)>>,
    received: BytesMut,
    is_greeted: bool,
    /// Its last session.
    pub session: Option<ConnectResponse>,
    next_xid: i32,
}

impl Client {
    /// Returns a request for an existing or new session.
    pub fn connect_request(
        session: Option<ConnectResponse>,
        timeout_ms: i32,
        last_zxid_seen: Zxid,
    ) -> ConnectRequest {
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen,
            timeout_ms,
            session_id: session.as_ref().map_or(SessionId(0), |session| session.session_id),
            password: session.map(|session| session.password),
            read_only: Some(false),
        }
    }

    /// Connects with its own address.
    pub fn connect(&mut self, service: &Arc<SharedState>, address: u8, request: &ConnectRequest) {
        let peer = ([127, 0, 0, 1 + address], 40_000).into();
        let (wall_ms, now_ms) = (service.clock.wall_ms(), service.clock.monotonic_ms());
        let Ok(admitted) = service.connections.admit(peer, wall_ms, now_ms) else { return };
        let mut served = ClientConnection::new(Arc::clone(service), admitted);
        put_frame(served.input(), |out| request.encode(out));
        self.served = Some(served);
        (self.is_new, self.is_greeted) = (true, false);
        self.asked = Some(VecDeque::new());
        self.received.clear();
    }

    /// Closes the connection.
    pub fn disconnect(&mut self, service: &SharedState) {
        if let Some(served) = self.served.take() {
            client_connection::forget(service, served.connection());
        }
    }

    /// Returns whether it is connected.
    pub fn is_connected(&self) -> bool {
        self.served.is_some()
    }

    /// Sends arbitrary data.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        if let Some(served) = &mut self.served {
            self.asked = None;
            served.input().put_slice(bytes);
        }
    }

    /// Checks that there are no pending requests.
    pub fn check_answered(&self) {
        if let (Some(_), Some(asked)) = (&self.served, &self.asked) {
            assert!(asked.is_empty(), "not answered: {asked:?}");
        }
    }

    /// Sends a request.
    pub fn send(&mut self, op_code: i32, record: &[u8]) {
        let Some(served) = &mut self.served else { return };
        self.next_xid += 1;
        // Replies to credentials are sent out of order, as by ZooKeeper.
        let is_auth = [OpCode::Auth as i32, OpCode::Sasl as i32].contains(&op_code);
        let xid = if is_auth { xid::AUTH } else { self.next_xid };
        put_frame(served.input(), |out| {
            RequestHeader { xid, op_code }.encode(out);
            out.put_slice(record);
        });
        if let Some(asked) = &mut self.asked
            && !is_auth
        {
            asked.push_back((xid, op_code));
        }
    }

    /// Lets the replica process the connection. Returns whether it was closed.
    pub fn serve(&mut self) -> bool {
        let Some(served) = &mut self.served else { return false };
        let mut write = |bytes: &[u8]| {
            self.received.put_slice(bytes);
            Ok(bytes.len())
        };
        let mut is_over = false;
        if self.is_new {
            match served.take_connect_request() {
                Ok(taken) => self.is_new = !taken,
                Err(_) => is_over = true,
            }
        }
        is_over = is_over || served.work(&mut write).is_err();
        while !is_over && matches!(served.waits_for(), Ok(WaitReason::Turn)) {
            is_over = served.work(&mut write).is_err();
        }
        match served.waits_for() {
            Ok(WaitReason::For { .. } | WaitReason::Turn) => {}
            Ok(WaitReason::ToFinish) => {
                while served.write_output(&mut write).is_ok_and(|all| !all) {}
                is_over = true;
            }
            Err(_) => is_over = true,
        }
        self.listen();
        is_over
    }

    /// Reads the replies and checks their order and content.
    fn listen(&mut self) {
        while let Some(frame) = take_frame(&mut self.received, usize::MAX).expect("a frame") {
            let mut decoder = Decoder::new(&frame);
            if !std::mem::replace(&mut self.is_greeted, true) {
                let response = ConnectResponse::decode(&mut decoder).expect("a connect response");
                self.session = Some(response).filter(|response| response.timeout_ms > 0);
                continue;
            }
            let header = ReplyHeader::decode(&mut decoder).expect("the header of a reply");
            if header.xid == xid::NOTIFICATION {
                let event = WatchedEvent::decode(header.zxid, &mut decoder);
                // It may also be the reply to a request with the xid of events.
                assert!(event.is_ok() || self.asked.is_none(), "an event: {event:?}");
            } else if let Some(asked) = &mut self.asked
                && header.xid != xid::AUTH
            {
                let (xid, op_code) = asked.pop_front().expect("a reply to a request");
                assert_eq!(header.xid, xid, "replies come in the order of the requests");
                if header.error == 0 {
                    let op_code = OpCode::from_code(op_code).expect("a request that succeeded");
                    Response::decode(op_code, &mut decoder).expect("the record of a reply");
                    assert_eq!(decoder.remaining(), 0, "{op_code:?}");
                }
            }
        }
    }
}
