//! Reads the history of the tree from the files of a replica, for its clients (`online`) and for
//! the commands of `znoded`. `timeline` finds the snapshots and transactions, `listing` lists the
//! changes below a path, and `state` reconstructs an earlier subtree. `viewer` and `visibility`
//! decide what a client may see.

mod authors;
pub(crate) mod changes;
pub(crate) mod listing;
mod online;
mod pipe;
mod state;
pub(crate) mod timeline;
pub(crate) mod transient;
mod viewer;
mod visibility;

pub(crate) use online::{Asker, start};
pub(crate) use pipe::{Answer, Part};
