//! The encoding of a znode's kind in its `ephemeralOwner` (`EphemeralType`). No I/O.

use znodefs_wire::SessionId;

/// The owner of a container.
const CONTAINER: i64 = i64::MIN;
/// Marks the owner of a znode with a time to live, which the lower bits contain.
const TTL_MARK: u64 = 0xff00_0000_0000_0000;
/// Bits between mark and time that ZooKeeper reserves for further kinds.
const RESERVED: u64 = 0x00ff_ff00_0000_0000;

/// The longest time to live in milliseconds.
pub(crate) const TTL_MS_MAX: i64 = (1 << 40) - 1;

/// The kind of a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerKind {
    /// Exists until it is deleted.
    Persistent,
    /// Deleted when its session ends.
    Ephemeral(SessionId),
    /// Deleted by the server after its last child.
    Container,
    /// Deleted by the server after it had no children and was not modified for this time.
    Ttl {
        /// Milliseconds, 1 to `TTL_MS_MAX`.
        ttl_ms: i64,
    },
}

impl OwnerKind {
    /// Decodes an owner. Session ids start with the id of a server, 254 at most, so none starts
    /// with 0xff.
    pub fn from_stored(owner: i64) -> OwnerKind {
        match owner {
            0 => OwnerKind::Persistent,
            CONTAINER => OwnerKind::Container,
            other if other as u64 & (TTL_MARK | RESERVED) == TTL_MARK => {
                OwnerKind::Ttl { ttl_ms: (other as u64 & !TTL_MARK) as i64 }
            }
            session => OwnerKind::Ephemeral(SessionId(session)),
        }
    }

    /// Encodes the owner.
    pub fn to_stored(self) -> i64 {
        match self {
            OwnerKind::Persistent => 0,
            OwnerKind::Ephemeral(session) => session.0,
            OwnerKind::Container => CONTAINER,
            OwnerKind::Ttl { ttl_ms } => (TTL_MARK | ttl_ms as u64) as i64,
        }
    }

    /// Returns the `ephemeralOwner` for a stat, which is 0 for all but ephemeral znodes.
    pub fn shown(self) -> SessionId {
        match self {
            OwnerKind::Ephemeral(session) => session,
            _ => SessionId(0),
        }
    }

    /// Returns whether the znode is ephemeral.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, OwnerKind::Ephemeral(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_encoded_like_zookeepers() {
        assert_eq!(OwnerKind::Container.to_stored() as u64, 0x8000_0000_0000_0000);
        let ttl = OwnerKind::Ttl { ttl_ms: 0x1234 };
        assert_eq!(ttl.to_stored() as u64, 0xff00_0000_0000_1234);
        let longest = OwnerKind::Ttl { ttl_ms: TTL_MS_MAX };
        let session = OwnerKind::Ephemeral(SessionId(0x0100_0000_0000_0001));
        for kind in [OwnerKind::Persistent, OwnerKind::Container, ttl, longest, session] {
            assert_eq!(OwnerKind::from_stored(kind.to_stored()), kind);
        }
        assert_eq!(ttl.shown(), SessionId(0));
        assert_eq!(session.shown(), SessionId(0x0100_0000_0000_0001));
    }
}
