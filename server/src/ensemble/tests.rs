//! Checks that the version of the protocol between replicas changes with its messages: replicas
//! reject each other only by version.

use std::fmt::Write;

use serde::Deserialize;
use serde_reflection::{Tracer, TracerConfig};
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_core::zab::{Notification, PeerState};

use crate::link::frame::VERSION;
use crate::link::handshake::{HandshakeReply, Hello, Plane};
use crate::link::message::encoding::{MessageRecord, PacketRecord};
use crate::replica::ForwardedRequest;

/// The output of [`formats`] for the current [`VERSION`].
const RECORDED: &str = include_str!("tests/message_formats.txt");

fn trace<T: for<'de> Deserialize<'de>>(tracer: &mut Tracer) {
    tracer.trace_simple_type::<T>().expect("a traceable type");
}

/// Lists the encoding of every type in the protocol, one per line.
fn formats() -> String {
    let mut types = Tracer::new(TracerConfig::default());
    let tracer = &mut types;
    // Trace nested enums separately, since one value shows only one variant.
    trace::<Plane>(tracer);
    trace::<Hello>(tracer);
    trace::<HandshakeReply>(tracer);
    trace::<PeerState>(tracer);
    trace::<Notification>(tracer);
    trace::<PacketRecord>(tracer);
    trace::<MessageRecord>(tracer);
    trace::<ForwardedRequest>(tracer);
    trace::<TxnChange>(tracer);
    trace::<TxnBody>(tracer);
    trace::<Txn>(tracer);
    let mut text = format!("version {VERSION}\n");
    for (name, format) in types.registry().expect("all variants") {
        writeln!(text, "{name}: {format:?}").expect("writing to a string cannot fail");
    }
    text
}

#[test]
fn messages_between_replicas_change_only_with_their_version() {
    let found = formats();
    assert!(
        found == RECORDED,
        "messages between replicas have changed. Increase VERSION in link/frame.rs unless only \
         names differ, which are not encoded. After a change of Txn also increase FORMAT_VERSION in \
         persistence/file_header.rs. Then replace ensemble/tests/message_formats.txt with:\n{found}"
    );
}
