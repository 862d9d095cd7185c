//! Work on more than one znode. This is the logic of commands, without their arguments and output:
//! it takes a client and returns data.
//!
//! [`walk`] and [`read`] visit a subtree, and [`text`] is the format of [`export`] and [`import`].
//! [`acl`], [`locks`], [`mounts`], [`quota`], [`remove`] and [`undo`] serve the commands of those
//! names, [`rules`] `znode access`, [`sizes`] `znode ls`, and `copy` the console. [`harm`] checks a
//! change for harmful side effects, and [`privacy`] chooses the ACL of a new znode.

pub mod acl;
#[cfg(feature = "web")]
pub mod copy;
pub mod export;
#[cfg_attr(
    not(feature = "web"),
    expect(dead_code, reason = "only the console asks about every harm")
)]
pub mod harm;
pub mod import;
pub mod locks;
pub mod mounts;
pub mod privacy;
pub mod quota;
pub mod rules;
pub mod sizes;
pub mod text;
pub mod undo;

#[cfg(feature = "web")]
pub use znodefs_client::recipe::subtree::is_marker;
pub use znodefs_client::recipe::subtree::remove;
pub use znodefs_common::subtree::{ancestry, if_exists, is_reserved, pipeline, read, walk};
use znodefs_wire::ErrorCode;

use super::failure::{Failure, no_node_hint, print_message};
use walk::{TreeWalk, Visit};

/// Like [`TreeWalk::next`], but continues after unreadable znodes. Keeps the last such
/// failure in `unreadable`, which sets the exit code, and prints the earlier ones.
pub async fn next_readable(
    walk: &mut TreeWalk<'_>,
    unreadable: &mut Result<(), Failure>,
) -> Result<Option<Visit>, Failure> {
    loop {
        let (path, error) = match walk.next().await {
            Ok(visit) => return Ok(visit),
            Err(failed) => failed,
        };
        let is_unreadable = error.code() == Some(ErrorCode::NoAuth);
        let failure = Failure::operation(&path, error, |code| no_node_hint(&path, code));
        if !is_unreadable {
            return Err(failure);
        }
        if let Err(earlier) = std::mem::replace(unreadable, Err(failure)) {
            print_message(earlier.message());
        }
    }
}
