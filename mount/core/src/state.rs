//! Serializes the state that a mount hands to its successor in a take-over. The format is
//! MessagePack with field names, so the mount's ordinary types can simply derive the serde traits.
//!
//! A successor must be able to read the state of the previous release. So a new field needs
//! `#[serde(default)]`, a renamed field needs `#[serde(alias)]`, and a removed field must still be
//! read for one more release. A missing or unknown field makes the take-over fail, and the
//! predecessor then continues to serve the mount. That includes a rollback, so a new field also needs
//! `skip_serializing_if` with [`is_for_last_release`].
//!
//! Use `#[serde(skip)]` for anything that ends with the process, such as the state of a task. A map
//! whose keys are tuples or structs needs [`pairs`], and an `Option` of an `Option` needs
//! [`nested`]. A value that several open files share needs [`shared`], and a large `Vec<u8>` needs
//! [`binary`].

pub mod shared;

use std::cell::Cell;
use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The release of the successor that will read a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    Last,
    This,
}

thread_local! {
    /// serde passes no context to a field.
    static READER: Cell<Release> = const { Cell::new(Release::This) };
}

/// Runs a function that encodes one state for a successor of this release.
pub fn for_release<T>(reader: Release, code: impl FnOnce() -> T) -> T {
    READER.set(reader);
    let result = code();
    READER.set(Release::This);
    result
}

/// Returns whether a field that is new in this release must be left out.
pub fn is_for_last_release<T>(_field: &T) -> bool {
    READER.get() == Release::Last
}

pub fn encode(state: &impl Serialize) -> io::Result<Vec<u8>> {
    rmp_serde::to_vec_named(state).map_err(io::Error::other)
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let unreadable = |cause: String| {
        io::Error::other(format!("this release cannot read its state: {cause} (restart the mount)"))
    };
    // serde alone would drop an unknown field, and take a missing `Option` for `None`.
    let mut unknown = None;
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    // The type of a closure would differ for each `T`, and so would the code for all of its parts.
    let note: &mut dyn FnMut(serde_ignored::Path<'_>) = &mut |field| {
        unknown.get_or_insert_with(|| field.to_string());
    };
    let state = serde_ignored::deserialize(&mut decoder, note);
    let state = state.map_err(|error| unreadable(error.to_string()))?;
    match unknown {
        Some(field) => Err(unreadable(format!("unknown field `{field}`"))),
        None => Ok(state),
    }
}

/// Encodes a map as a list of pairs, with `#[serde(with)]`. The search for unknown fields cannot
/// read a key that has parts.
pub mod pairs {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<'a, Map, S>(map: &'a Map, serializer: S) -> Result<S::Ok, S::Error>
    where
        &'a Map: IntoIterator<Item: Serialize>,
        S: Serializer,
    {
        serializer.collect_seq(map)
    }

    pub fn deserialize<'de, Map, D>(deserializer: D) -> Result<Map, D::Error>
    where
        Map: IntoIterator<Item: Deserialize<'de>> + FromIterator<Map::Item>,
        D: Deserializer<'de>,
    {
        Ok(Vec::<Map::Item>::deserialize(deserializer)?.into_iter().collect())
    }
}

/// Encodes a `Vec<u8>` in one piece, with `#[serde(with)]`. serde alone would make a call for each
/// byte.
pub mod binary {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        Bytes::deserialize(from).map(Vec::from)
    }
}

/// Encodes the outer of two options as a list, with `#[serde(with)]`. MessagePack has only one nil,
/// so `Some(None)` would come back as `None`.
pub mod nested {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(
        outer: &Option<Option<T>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(outer)
    }

    pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Option<T>>, D::Error> {
        Ok(Vec::deserialize(deserializer)?.pop())
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Before {
        count: u32,
        taker: Option<u32>,
    }

    fn read_as<T: DeserializeOwned>() -> Result<Vec<T>, String> {
        let bytes = encode(&[Before { count: 1, taker: Some(2) }]).unwrap();
        decode(&bytes).map_err(|error| error.to_string())
    }

    #[test]
    fn fields_can_be_added_reordered_and_renamed() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct After {
            #[serde(default)]
            is_new: bool,
            #[serde(alias = "taker")]
            holder: Option<u32>,
            count: u64,
        }
        assert_eq!(read_as(), Ok(vec![After { is_new: false, holder: Some(2), count: 1 }]));
    }

    #[test]
    fn a_new_field_is_left_out_for_the_last_release() {
        #[derive(Serialize)]
        struct After {
            count: u32,
            taker: Option<u32>,
            #[serde(skip_serializing_if = "is_for_last_release")]
            is_new: bool,
        }
        let state = After { count: 1, taker: None, is_new: true };
        let read = |reader| decode::<Before>(&for_release(reader, || encode(&state)).unwrap()).ok();
        assert_eq!(read(Release::Last), Some(Before { count: 1, taker: None }));
        assert_eq!(read(Release::This), None);
    }

    #[test]
    fn nested_options_and_keys_with_parts_come_back() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct State {
            #[serde(with = "nested")]
            data: Option<Option<u8>>,
            #[serde(with = "pairs")]
            map: std::collections::BTreeMap<(u8, u8), u8>,
        }
        for data in [None, Some(None), Some(Some(1))] {
            let state = State { data, map: [((1, 2), 3)].into() };
            assert_eq!(decode::<State>(&encode(&state).unwrap()).unwrap(), state);
        }
    }

    #[test]
    fn a_new_field_without_a_default_is_an_error() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct After {
            is_new: bool,
        }
        assert!(read_as::<After>().unwrap_err().contains("missing field `is_new`"));
    }

    #[test]
    fn an_option_that_was_renamed_without_an_alias_is_an_error() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct After {
            count: u32,
            holder: Option<u32>,
        }
        assert!(read_as::<After>().unwrap_err().contains("unknown field `0.taker`"));
    }
}
