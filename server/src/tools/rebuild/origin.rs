//! The origin of an ensemble that `restore` or `recover` creates: the tree with which all its
//! members begin. The ensemble's ID contains a hash of that tree, so replicas with different origins
//! have different IDs and reject each other, in every version. No I/O.
//!
//! | bytes of the ID | |
//! |---|---|
//! | 0..6 | a nonce, which distinguishes two restores of one backup |
//! | 6..12 | SHA-256 of the tree's digest |
//! | 12..16 | SHA-256 of the bytes before, which distinguishes such an ID from a random one |

use std::collections::BTreeSet;

use sha2::{Digest, Sha256};
use znodefs_core::tree::{CONFIG_PATH, DataTree, DigestScan};
use znodefs_core::txn::{Txn, TxnBody, TxnOrigin};
use znodefs_wire::{Epoch, SessionId, Zxid};

use crate::persistence::EnsembleId;

pub(crate) type Nonce = [u8; 6];

const REPLACING: &str = "to replace a member of a running ensemble, start it with an empty dataDir: \
                         it copies the data from the leader";

/// A reason not to create a member of an existing ensemble.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OriginError {
    #[error(
        "it is a backup of ensemble {0} itself, and the member would roll back the writes that \
         followed it; {REPLACING}; to restore all members, omit --ensemble-id on the first"
    )]
    Running(EnsembleId),
    #[error(
        "ensemble {0} was created from another backup, and its members would have different trees; \
         restore all members from the same file; {REPLACING}"
    )]
    OtherBackup(EnsembleId),
}

/// Turns the tree of a backup of ensemble `source` into the origin of a member, and returns the ID
/// of its ensemble. That differs from `requested` if no restore has made that ID.
pub(crate) fn restore(
    tree: &mut DataTree,
    source: EnsembleId,
    requested: Option<EnsembleId>,
    nonce: Nonce,
) -> Result<EnsembleId, OriginError> {
    if requested == Some(source) {
        return if is_origin(tree) { Ok(source) } else { Err(OriginError::Running(source)) };
    }
    let epoch = Epoch(tree.last_applied().epoch().0.saturating_add(1));
    let new = begin(tree, epoch, nonce);
    let Some(requested) = requested else { return Ok(new) };
    let matching = with_nonce(new, &requested.0[..6]);
    if sealed(requested) != requested {
        return Ok(with_nonce(new, &Sha256::digest(requested.0)[..6]));
    }
    if matching == requested { Ok(requested) } else { Err(OriginError::OtherBackup(requested)) }
}

/// Makes a tree the origin of a new ensemble, and returns its ID. Ends all sessions and forgets the
/// members, which come from the configuration files. The result depends on no clock or machine.
pub(crate) fn begin(tree: &mut DataTree, epoch: Epoch, nonce: Nonce) -> EnsembleId {
    let mut sessions: BTreeSet<SessionId> = tree.sessions_with_ephemerals().collect();
    sessions.extend(tree.sessions().map(|session| session.session_id));
    // No transaction of a leader has the counter 0.
    let zxid = Zxid::new(epoch, 0);
    // Session 0 does not exist, but gives the zxid to a tree without sessions.
    for session_id in sessions.into_iter().chain([SessionId(0)]) {
        let body = TxnBody::CloseSession { ephemerals: tree.ephemerals(session_id).collect() };
        let origin = TxnOrigin::default();
        tree.apply(&Txn { zxid, session_id, xid: 0, origin, time_ms: 0, body }, &mut |_| {});
    }
    tree.forget_members();
    let digest = DigestScan::begin(tree).advance(tree, usize::MAX).expect("the work is unlimited");
    let hash = Sha256::new()
        .chain_update(digest.zxid.0.to_be_bytes())
        .chain_update(digest.hash.to_be_bytes())
        .finalize();
    let mut id = EnsembleId([0; 16]);
    id.0[6..12].copy_from_slice(&hash[..6]);
    with_nonce(id, &nonce)
}

/// Whether no transaction has followed a restore. Earlier releases ended theirs by emptying the list
/// of members.
fn is_origin(tree: &DataTree) -> bool {
    let last = tree.last_applied();
    let config = tree.node(CONFIG_PATH).map(|node| node.stat()).unwrap_or_default();
    last > Zxid::ZERO && (last.counter() == 0 || config.mzxid == last && config.data_length == 0)
}

fn with_nonce(mut id: EnsembleId, nonce: &[u8]) -> EnsembleId {
    id.0[..6].copy_from_slice(nonce);
    sealed(id)
}

fn sealed(mut id: EnsembleId) -> EnsembleId {
    let checksum = Sha256::digest(&id.0[..12]);
    id.0[12..].copy_from_slice(&checksum[..4]);
    id
}

#[cfg(test)]
mod tests {
    use znodefs_core::txn::TxnChange;
    use znodefs_wire::Acl;

    use super::*;

    const SOURCE: EnsembleId = EnsembleId([7; 16]);

    /// Returns a backup that only differs from others in a value.
    fn backup(value: &'static str) -> DataTree {
        let create = TxnChange::Create {
            path: "/a".into(),
            data: Some(value.into()),
            acl: Acl::open().into(),
            ephemeral_owner: 0,
            parent_child_counter: 1,
            with_stat: false,
        };
        let mut tree = DataTree::new(0);
        let txn = Txn {
            zxid: Zxid::new(Epoch(3), 1),
            session_id: SessionId(5),
            xid: 1,
            origin: TxnOrigin::default(),
            time_ms: 9,
            body: TxnBody::Change(create),
        };
        tree.apply(&txn, &mut |_| {});
        tree
    }

    #[test]
    fn only_the_same_backup_gives_another_member() {
        let id = restore(&mut backup("one"), SOURCE, None, [1; 6]).unwrap();
        assert_ne!(restore(&mut backup("one"), SOURCE, None, [2; 6]), Ok(id));
        assert_eq!(restore(&mut backup("one"), SOURCE, Some(id), [2; 6]), Ok(id));
        let other = restore(&mut backup("two"), SOURCE, Some(id), [2; 6]);
        assert_eq!(other, Err(OriginError::OtherBackup(id)));
    }

    #[test]
    fn an_invented_id_is_shared_only_by_members_of_one_backup() {
        let invented = EnsembleId([9; 16]);
        let id = |value, nonce| restore(&mut backup(value), SOURCE, Some(invented), nonce).unwrap();
        assert_eq!(id("one", [1; 6]), id("one", [2; 6]));
        assert_ne!(id("one", [1; 6]), id("two", [1; 6]));
        assert_ne!(id("one", [1; 6]), invented, "it may be the ID of a running ensemble");
    }

    #[test]
    fn a_backup_gives_a_member_of_its_own_ensemble_only_before_the_first_transaction() {
        let mut tree = backup("one");
        let running = restore(&mut tree, SOURCE, Some(SOURCE), [1; 6]);
        assert_eq!(running, Err(OriginError::Running(SOURCE)));
        let id = begin(&mut tree, Epoch(8), [1; 6]);
        assert_eq!(restore(&mut tree, id, Some(id), [2; 6]), Ok(id));
        assert_eq!(tree.last_applied(), Zxid::new(Epoch(8), 0));
    }
}
