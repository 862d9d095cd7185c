//! Released formats never change.

use std::fmt::Write;

use serde_reflection::{Tracer, TracerConfig};
use znodefs::recipe::LockMode;

use super::*;

/// No test writes this file. A release moves the lines of `unreleased.txt` to its end.
const RELEASED: &str = include_str!("released.txt");

/// Lists the encoding of every type in the messages, one per line.
fn schema() -> String {
    let mut tracer = Tracer::new(TracerConfig::default());
    macro_rules! trace {
        ($($traced:ty),*) => { $(tracer.trace_simple_type::<$traced>().unwrap();)* };
    }
    // Inside another type, the tracer sees only the first variant of an enum.
    trace!(LockMode, v1::InodeView, v1::Access, v1::Found, v1::Link, v1::Presence, v1::EntryKind);
    trace!(v1::Act, v1::ZnodeChangeKind, v1::AnnouncedKind, v1::FirstListing, v1::Stage);
    trace!(v1::Origin, v1::Position, v1::Progress, v1::LockKind, v1::Holder, v2::EarlyLook);
    trace!(v1::Offer, v1::Handover, v2::Identities, v2::Additions, v3::SavedMoves);
    trace!(v4::Format4, v5::Format5);
    let registry = tracer.registry().expect("every enum of the state is traced above");
    let mut text = format!("version {VERSION}\n");
    for (name, format) in registry {
        writeln!(text, "{name}: {format:?}").unwrap();
    }
    text
}

/// Returns the lines of `text` that `other` lacks.
fn difference(text: &str, other: &str) -> String {
    let is_missing = |line: &&str| !other.split_inclusive('\n').any(|known| known == *line);
    text.split_inclusive('\n').filter(is_missing).collect()
}

#[test]
fn released_types_never_change() {
    let changed = difference(RELEASED, &schema());
    assert!(changed.is_empty(), "restore these types, and append new state instead:\n{changed}");
}

#[test]
fn unreleased_types_are_as_described() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/formats/unreleased.txt");
    let unreleased = difference(&schema(), RELEASED);
    if std::env::var_os("ZNODEFS_UPDATE").is_some() {
        std::fs::write(path, &unreleased).unwrap();
    }
    let described = std::fs::read_to_string(path).unwrap();
    assert_eq!(described, unreleased, "ZNODEFS_UPDATE=1 updates unreleased.txt");
}

#[test]
fn releases_with_and_without_an_extension_understand_each_other() {
    let numbers = |bytes: Vec<u8>| {
        Decoder(&bytes).state::<u8>().map(|(state, appended)| (state, appended.v4.numbers)).ok()
    };
    assert_eq!(numbers(vec![7]), Some((7, Vec::new())));
    let (_, mut extensions) = Decoder(&[7]).state::<u8>().unwrap();
    extensions.v4.numbers.push((1, 2));
    let mut whole = encode((7_u8, extensions)).unwrap();
    assert_eq!(numbers([&whole[..], b"a later format"].concat()), Some((7, vec![(1, 2)])));
    whole.pop();
    assert_eq!(numbers(whole), None, "half an extension");
}
