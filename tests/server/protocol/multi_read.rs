//! The limits of `multiRead`.

use znodefs::wire::request::CreateRequest;
use znodefs::wire::{MultiResult, Request, Response};
use znodefs::{Acl, CreateMode, ErrorCode};
use znodefs_tests::{Server, WireClient, Znoded};

fn data(path: &str) -> Request<'_> {
    Request::GetData { path, watch: false }
}

fn children(path: &str) -> Request<'_> {
    Request::GetChildren { path, watch: false }
}

/// Returns the length of each value, the number of names, or the error of an operation.
fn read(client: &mut WireClient, reads: Vec<Request<'_>>) -> Result<Vec<i64>, ErrorCode> {
    let Response::Multi(results) = client.call(&Request::MultiRead(reads))? else {
        panic!("not the reply to a multiRead");
    };
    let summary = |result| match result {
        MultiResult::Ok(_, Response::Data { stat, .. }) => stat.data_length.into(),
        MultiResult::Ok(_, Response::Names(names)) => names.len() as i64,
        MultiResult::Error(code) => code.into(),
        other => panic!("not the result of a read: {other:?}"),
    };
    Ok(results.into_iter().map(summary).collect())
}

fn code(error: ErrorCode) -> i64 {
    error.code().into()
}

fn create_children(client: &mut WireClient, parent: &str, count: usize, name_length: usize) {
    client.create(parent, None);
    let paths: Vec<_> = (0..count).map(|it| format!("{parent}/{it:0name_length$}")).collect();
    for batch in paths.chunks(500) {
        let create = |path| CreateRequest::new(path, None, Acl::open(), CreateMode::Persistent, 0);
        client.multi(batch.iter().map(|path| Request::Create(create(path))).collect());
    }
}

#[test]
fn a_listing_that_fits_a_frame_is_complete() {
    let server = Znoded::configured("jute.maxbuffer=10485760\nmaxClientBufferBytes=1000000\n", "");
    let mut client = WireClient::connect(&server.address());
    create_children(&mut client, "/topics", 2000, 750);
    assert_eq!(read(&mut client, vec![children("/topics")]), Ok(vec![2000]));
    assert_eq!(read(&mut client, vec![data("/topics"), children("/topics")]), Ok(vec![0, 2000]));
}

#[test]
fn a_listing_may_fill_the_default_frame_and_no_more() {
    let server = Znoded::start();
    let mut client = WireClient::connect(&server.address());
    // With its headers, the reply has 1,048,538 bytes.
    create_children(&mut client, "/full", 2097, 496);
    assert_eq!(read(&mut client, vec![children("/full")]), Ok(vec![2097]));
    client.create(&format!("/full/{:0496}", 9999), None);
    assert_eq!(
        read(&mut client, vec![children("/full"), data("/full")]),
        Ok(vec![code(ErrorCode::ThrottledOp), 0])
    );
}

#[test]
fn values_that_fit_a_frame_are_complete_and_further_ones_fail() {
    let server = Znoded::configured("jute.maxbuffer=20500000\n", "");
    let mut client = WireClient::connect(&server.address());
    client.create("/large", Some(&vec![7; 1_000_000]));
    let expected = [vec![1_000_000; 20], vec![code(ErrorCode::ThrottledOp); 980]].concat();
    assert_eq!(read(&mut client, vec![data("/large"); 1000]), Ok(expected));
}

#[test]
fn a_request_beyond_a_configured_limit_fails_as_a_whole() {
    let server = Znoded::configured("multiRead.maxOps=10\nmultiRead.maxResponseBytes=1000\n", "");
    let mut client = WireClient::connect(&server.address());
    let no_node = code(ErrorCode::NoNode);
    assert_eq!(read(&mut client, vec![data("/none"); 10]), Ok(vec![no_node; 10]));
    assert_eq!(read(&mut client, vec![data("/none"); 11]), Err(ErrorCode::BadArguments));
    client.create("/half", Some(&[7; 500]));
    client.create("/byte", Some(&[7]));
    // Each name counts with four more bytes.
    create_children(&mut client, "/list", 5, 96);
    let full = [data("/half"), children("/list")];
    assert_eq!(read(&mut client, full.to_vec()), Ok(vec![500, 5]));
    let more = [&full[..], &[data("/byte")]].concat();
    assert_eq!(read(&mut client, more), Err(ErrorCode::BadArguments));
}
