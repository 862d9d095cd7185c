//! Serializes a value only once even if many open files hold it, for use with `#[serde(with)]`.
//! Within [`scope`], the first occurrence of a value is encoded as its bytes, and each later
//! occurrence as an index into the distinct values.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The distinct values so far.
#[derive(Default)]
struct Values {
    numbers: BTreeMap<Bytes, usize>,
    by_number: Vec<Bytes>,
}

thread_local! {
    /// serde passes no context to a field.
    static VALUES: RefCell<Option<Values>> = const { RefCell::new(None) };
}

/// Runs a function that encodes or decodes one state.
pub fn scope<T>(code: impl FnOnce() -> T) -> T {
    VALUES.set(Some(Values::default()));
    let result = code();
    VALUES.set(None);
    result
}

/// Returns the number of an equal value that came before, or else gives this one the next number.
fn note(value: &Bytes) -> Option<usize> {
    VALUES.with_borrow_mut(|values| {
        let Values { numbers, by_number } = values.as_mut()?;
        let number = *numbers.entry(value.clone()).or_insert(by_number.len());
        if number < by_number.len() {
            return Some(number);
        }
        by_number.push(value.clone());
        None
    })
}

fn find(number: usize) -> Option<Bytes> {
    VALUES.with_borrow(|values| values.as_ref()?.by_number.get(number).cloned())
}

pub(crate) fn serialize<S: Serializer>(value: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    match note(value) {
        Some(number) => number.serialize(to),
        None => value.serialize(to),
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
    from.deserialize_any(ValueOrNumber)
}

struct ValueOrNumber;

impl Visitor<'_> for ValueOrNumber {
    type Value = Bytes;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("bytes, or the number of an earlier value")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        let value = Bytes::copy_from_slice(bytes);
        Ok(note(&value).and_then(find).unwrap_or(value))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Bytes, E> {
        let value = usize::try_from(number).ok().and_then(find);
        value.ok_or_else(|| E::custom(format!("unknown value {number}")))
    }
}

/// The same for an `Option`.
pub(crate) mod optional {
    use super::{Bytes, Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    #[serde(transparent)]
    struct Shared(#[serde(with = "super")] Bytes);

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Bytes>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.clone().map(Shared).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Bytes>, D::Error> {
        Ok(Option::deserialize(from)?.map(|Shared(value)| value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{decode, encode};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct File(#[serde(with = "optional")] Option<Bytes>);

    #[test]
    fn equal_values_share_their_memory_whether_or_not_the_encoding_repeats_them() {
        let files = [Some(1), Some(2), None, Some(2), Some(1)];
        let files = Vec::from(files.map(|byte| File(byte.map(|byte| vec![byte; 100].into()))));
        let (once, repeated) = (scope(|| encode(&files)).unwrap(), encode(&files).unwrap());
        assert_eq!((once.len() / 100, repeated.len() / 100), (2, 4));
        assert!(decode::<Vec<File>>(&once).unwrap_err().to_string().contains("unknown value 1"));
        for encoded in [once, repeated] {
            let decoded: Vec<File> = scope(|| decode(&encoded)).unwrap();
            assert_eq!(decoded, files);
            let address = |index: usize| decoded[index].0.as_ref().unwrap().as_ptr();
            assert_eq!((address(0), address(1)), (address(4), address(3)));
        }
    }
}
