//! Computes who would gain access if znodes had other ACLs. `znode access`, imports, restores and
//! the console all ask this before they change anything. No I/O.

use std::collections::BTreeMap;
use std::fmt;

use znodefs_wire::role::rule::{self, Hosts};
use znodefs_wire::{Acl, Permissions};

/// The permissions that count as access.
pub const READ_AND_WRITE: Permissions = Permissions(Permissions::READ.0 | Permissions::WRITE.0);

/// The access that hosts would gain. It is displayed like "all may read /app/key and 2 more, deploy
/// may write /app".
#[derive(Default)]
pub struct Gains {
    /// For each set of hosts and kind of access: the first affected znode, and the number of
    /// further ones.
    found: BTreeMap<(String, &'static str), (String, usize)>,
}

impl Gains {
    /// Records the hosts that have one of the `wanted` permissions in `new`, and may lack it in
    /// `old`. Returns whether there are any.
    pub fn add(&mut self, path: &str, old: &[Acl], new: &[Acl], wanted: Permissions) -> bool {
        let mut has_gained = false;
        for entry in new {
            let gained = entry.permissions.0 & wanted.0 & !rule::permissions_of(old, entry).0;
            let verb = match Permissions(gained) {
                READ_AND_WRITE => "read and write",
                Permissions::READ => "read",
                Permissions::WRITE => "write",
                _ => continue,
            };
            let hosts =
                Hosts::of(entry).map_or_else(|| entry.id.clone(), |hosts| hosts.to_string());
            let found = self.found.entry((hosts, verb));
            found.and_modify(|(_, others)| *others += 1).or_insert_with(|| (path.into(), 0));
            has_gained = true;
        }
        has_gained
    }

    pub fn is_empty(&self) -> bool {
        self.found.is_empty()
    }
}

impl fmt::Display for Gains {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, ((hosts, verb), (path, others))) in self.found.iter().enumerate() {
            write!(f, "{}{hosts} may {verb} {path}", if index == 0 { "" } else { ", " })?;
            if *others > 0 {
                write!(f, " and {others} more")?;
            }
        }
        Ok(())
    }
}
