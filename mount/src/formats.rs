//! The frozen types of all that a mount saves for another release: the messages of a take-over, and
//! fence files. They contain no working type of the mount, so those can change freely. Each
//! working type [converts](Convert) itself, beside its definition.
//!
//! The encoding is bincode's standard one, in which only order and types matter. A released type
//! never changes: `released.txt` describes each, and `samples/` has messages of real mounts.
//!
//! To save new state, put it into the newest format if that is still in `unreleased.txt`. Otherwise
//! add a module, and a field at the end of [`Extensions`].

mod conversion;
#[cfg(test)]
mod tests;
pub(crate) mod v1;
pub(crate) mod v2;
pub(crate) mod v3;
pub(crate) mod v4;
pub(crate) mod v5;
pub(crate) mod v6;
pub(crate) mod v7;

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use conversion::{Convert, Map, convert};

/// The format that a successor must know. Later formats only append [`Extensions`], which an earlier
/// release ignores, so it can take the mount back in a rollback.
pub(crate) const VERSION: u32 = 1;

/// What follows a [`v1::Handover`]. A part that the predecessor does not know has its default.
#[derive(Serialize)]
pub(crate) struct Extensions {
    pub v2: v2::Additions,
    pub v3: v3::SavedMoves,
    pub v4: v4::Format4,
    pub v5: v5::Format5,
    pub v6: v6::Format6,
    pub v7: v7::Format7,
}

pub(crate) fn encode(message: impl Serialize) -> io::Result<Vec<u8>> {
    bincode::serde::encode_to_vec(message, bincode::config::standard()).map_err(io::Error::other)
}

/// The unread rest of a message.
pub(crate) struct Decoder<'a>(pub &'a [u8]);

impl Decoder<'_> {
    pub(crate) fn required<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let config = bincode::config::standard().with_limit::<{ isize::MAX as usize }>();
        let (value, length) = bincode::serde::decode_from_slice(self.0, config)
            .map_err(|error| io::Error::other(format!("malformed message: {error}")))?;
        self.0 = &self.0[length..];
        Ok(value)
    }

    /// Reads a part that earlier releases do not send.
    fn appended<T: DeserializeOwned + Default>(&mut self) -> io::Result<T> {
        if self.0.is_empty() { Ok(T::default()) } else { self.required() }
    }

    pub(crate) fn offer(mut self) -> io::Result<(v1::Offer, v2::Identities)> {
        Ok((self.required()?, self.appended()?))
    }

    /// Reads a state of format 1, and what later formats have appended.
    pub(crate) fn state<T: DeserializeOwned>(mut self) -> io::Result<(T, Extensions)> {
        let state = self.required()?;
        let extensions = Extensions {
            v2: self.appended()?,
            v3: self.appended()?,
            v4: self.appended()?,
            v5: self.appended()?,
            v6: self.appended()?,
            v7: self.appended()?,
        };
        Ok((state, extensions))
    }
}
