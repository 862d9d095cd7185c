//! Conversions between working types and frozen ones.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use znodefs::recipe::{LockMode, LockTicket};
use znodefs::{Acl, SessionId, Stat, Zxid};

/// A working type that has a frozen counterpart.
pub(crate) trait Convert {
    type Saved;

    fn to_saved(&self) -> Self::Saved;
    fn from_saved(saved: Self::Saved) -> Self;
}

/// Implements [`Convert`] member by member. It compiles only if it names every member of both types:
///
/// ```text
/// convert! {
///     struct Working = v1::Frozen { in_both }
///     renamed { working_name: frozen_name }
///     unsaved { starts_with_its_default }
///     obsolete { only_in_the_format: 0 }
/// }
/// convert!(enum Working = v1::Frozen { Unit, Tuple(a, b), Struct { a, b } });
/// ```
macro_rules! convert {
    (
        struct $working:ty = $saved:ty { $($field:tt),* }
        $(renamed { $($new:ident: $old:ident),* })?
        $(unsaved { $($unsaved:ident),* })?
        $(obsolete { $($obsolete:ident: $value:expr),* })?
    ) => {
        impl $crate::formats::Convert for $working {
            type Saved = $saved;

            fn to_saved(&self) -> $saved {
                Self::Saved {
                    $($field: self.$field.to_saved(),)*
                    $($($old: self.$new.to_saved(),)*)?
                    $($($obsolete: $value,)*)?
                }
            }

            fn from_saved(saved: $saved) -> Self {
                Self {
                    $($field: <_>::from_saved(saved.$field),)*
                    $($($new: <_>::from_saved(saved.$old),)*)?
                    $($($unsaved: Default::default(),)*)?
                }
            }
        }
    };
    (
        enum $working:ty = $saved:ty {
            $($variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?),*
        }
    ) => {
        impl $crate::formats::Convert for $working {
            type Saved = $saved;

            fn to_saved(&self) -> $saved {
                match self {$(
                    Self::$variant $(($($item),*))? $({ $($field),* })? => Self::Saved::$variant
                        $(($($item.to_saved()),*))? $({ $($field: $field.to_saved()),* })?,
                )*}
            }

            fn from_saved(saved: $saved) -> Self {
                match saved {$(
                    Self::Saved::$variant $(($($item),*))? $({ $($field),* })? => Self::$variant
                        $(($(<_>::from_saved($item)),*))? $({ $($field: <_>::from_saved($field)),* })?,
                )*}
            }
        }
    };
}
pub(crate) use convert;

macro_rules! saved_as_they_are {
    ($($type:ty),*) => {$(
        impl Convert for $type {
            type Saved = Self;

            fn to_saved(&self) -> Self {
                self.clone()
            }

            fn from_saved(saved: Self) -> Self {
                saved
            }
        }
    )*};
}
saved_as_they_are!(bool, u32, u64, usize, i32, i64, i128, Duration);
saved_as_they_are!(String, Box<str>, Arc<str>, Bytes, Vec<u8>);
// The public types of the client are frozen already.
saved_as_they_are!(Acl, Arc<[Acl]>, LockMode, LockTicket, SessionId, Stat, Zxid);
saved_as_they_are!((u64, u64, LockMode));

macro_rules! saved_as_sequences {
    ($($collection:ident: $($bound:ident)*),*) => {$(
        impl<T: Convert $(+ $bound)*> Convert for $collection<T> {
            type Saved = Vec<T::Saved>;

            fn to_saved(&self) -> Self::Saved {
                self.iter().map(T::to_saved).collect()
            }

            fn from_saved(saved: Self::Saved) -> Self {
                saved.into_iter().map(T::from_saved).collect()
            }
        }
    )*};
}
saved_as_sequences!(Vec: Sized, VecDeque: Sized, BTreeSet: Ord, HashSet: Eq Hash);

macro_rules! saved_as_maps {
    ($($collection:ident: $($bound:ident)*),*) => {$(
        impl<K: Convert $(+ $bound)*, V: Convert> Convert for $collection<K, V> {
            type Saved = Map<K::Saved, V::Saved>;

            fn to_saved(&self) -> Self::Saved {
                Map(self.iter().map(|(key, value)| (key.to_saved(), value.to_saved())).collect())
            }

            fn from_saved(saved: Self::Saved) -> Self {
                saved.0.into_iter().map(<(K, V)>::from_saved).collect()
            }
        }
    )*};
}
saved_as_maps!(BTreeMap: Ord, HashMap: Eq Hash);

impl<T: Convert> Convert for Option<T> {
    type Saved = Option<T::Saved>;

    fn to_saved(&self) -> Self::Saved {
        self.as_ref().map(T::to_saved)
    }

    fn from_saved(saved: Self::Saved) -> Self {
        saved.map(T::from_saved)
    }
}

impl<T: Convert> Convert for Box<T> {
    type Saved = Box<T::Saved>;

    fn to_saved(&self) -> Self::Saved {
        Box::new(T::to_saved(self))
    }

    fn from_saved(saved: Self::Saved) -> Self {
        Box::new(T::from_saved(*saved))
    }
}

impl<A: Convert, B: Convert> Convert for (A, B) {
    type Saved = (A::Saved, B::Saved);

    fn to_saved(&self) -> Self::Saved {
        (self.0.to_saved(), self.1.to_saved())
    }

    fn from_saved((a, b): Self::Saved) -> Self {
        (A::from_saved(a), B::from_saved(b))
    }
}

/// The entries of a map, in the order of the message.
#[derive(Default)]
pub(crate) struct Map<K, V>(pub Vec<(K, V)>);

impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}

impl<'de, K: Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Map(Vec::new()))
    }
}

impl<'de, K: Deserialize<'de>, V: Deserialize<'de>> Visitor<'de> for Map<K, V> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(entry) = entries.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}
