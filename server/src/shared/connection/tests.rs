//! Tests of the outbox.

use super::*;

fn connection() -> Connection {
    Connection::new(ConnectionId(1), "127.0.0.1:1".parse().unwrap(), 0, 0, Arc::default())
}

fn local(xid: i32) -> UnansweredRequest {
    let request = RawRequest {
        xid,
        op_code: 11,
        body: Bytes::from_static(b"12345"),
        rights: Arc::default(),
        received_us: 0,
    };
    UnansweredRequest::Local { request, reply_length: 7 }
}

#[test]
fn a_failed_reply_consists_only_of_a_header() {
    let connection = connection();
    let mut outbox = connection.outbox();
    outbox.put_reply(5, Zxid(9), |out| {
        out.extend_from_slice(b"half an answer");
        Err(ErrorCode::NoNode)
    });
    let expected = [0, 0, 0, 16, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 9, 255, 255, 255, 155];
    assert_eq!(&outbox.buffer[..], &expected);
}

#[test]
fn requests_wait_for_a_preceding_request_of_the_core() {
    let connection = connection();
    let mut outbox = connection.outbox();
    outbox.push_pending(UnansweredRequest::Core { xid: 1, op_code: 5, body_length: 3 });
    outbox.push_pending(local(2));
    assert_eq!((outbox.pending_bytes, outbox.pending_reply_bytes), (8, 7));
    assert!(outbox.pop_local().is_none());
    outbox.pop_core();
    assert_eq!(outbox.pop_local().unwrap().0.xid, 2);
    assert_eq!((outbox.pending_bytes, outbox.pending_reply_bytes), (0, 0));
}

#[test]
fn a_large_multi_is_answered_before_the_next_request_is_read() {
    let connection = connection();
    let mut outbox = connection.outbox();
    outbox.phase = Phase::Established;
    for (op_code, takes) in [(OpCode::SetData, true), (OpCode::Multi, false)] {
        let op_code = op_code as i32;
        outbox.push_pending(UnansweredRequest::Core { xid: 1, op_code, body_length: 1 << 20 });
        assert_eq!(outbox.takes_requests(), takes);
        outbox.pop_core();
        assert!(outbox.takes_requests());
    }
}

#[test]
fn a_client_that_never_reads_uses_limited_memory() {
    let connection = connection();
    let frame = vec![0; 1 << 20];
    for _ in 0..100 {
        connection.outbox().put_event(&frame);
    }
    let outbox = connection.outbox();
    assert!(outbox.overflowed && outbox.phase == Phase::Closing);
    assert!(outbox.buffer.capacity() < 2 << 20);
}

#[test]
fn a_held_connection_sends_later_output_only_if_it_is_released() {
    for (end, later) in [(Outbox::release as fn(&mut Outbox), "held"), (Outbox::close, "")] {
        let connection = connection();
        let mut outbox = connection.outbox();
        let take = |outbox: &mut Outbox| {
            let mut sent = BytesMut::new();
            outbox.take_output(&mut sent);
            sent
        };
        outbox.phase = Phase::Established;
        outbox.put_event(b"before");
        outbox.hold();
        outbox.put_event(b"held");
        assert!(!outbox.takes_requests());
        assert_eq!([take(&mut outbox), take(&mut outbox)], ["before", ""]);
        end(&mut outbox);
        assert_eq!(take(&mut outbox), later);
    }
}

#[test]
fn the_task_is_woken_once_until_it_checks_the_outbox() {
    let connection = connection();
    let mut outbox = connection.outbox();
    assert!(outbox.queue_wake());
    assert!(!outbox.queue_wake());
    outbox.take_output(&mut BytesMut::new());
    assert!(outbox.queue_wake());
}

#[tokio::test]
async fn other_threads_send_only_while_the_connections_task_is_idle() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let server = listener.accept().await.unwrap().0;
    let (connection, metrics) = (connection(), Metrics::default());
    {
        let mut outbox = connection.outbox();
        outbox.phase = Phase::Established;
        outbox.socket = Some(Arc::new(server));
        outbox.put_event(b"one");
    }
    connection.send(&metrics);
    connection.woken().await;
    assert_eq!(connection.outbox().buffer, b"one"[..], "the task sends it");
    connection.outbox().is_idle = true;
    connection.send(&metrics);
    assert!(connection.outbox().buffer.is_empty());
    client.readable().await.unwrap();
    let mut received = [0; 8];
    assert_eq!(client.try_read(&mut received).unwrap(), 3);
}
