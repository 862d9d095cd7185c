//! Finds znodes whose modes promise more privacy than their ACLs give. A mount without an identity
//! enforces mode 600 itself, so in a closed ensemble every host can read such a file. No I/O.

use znodefs_client::escape;
use znodefs_file_view::metadata;
use znodefs_wire::role::rule;
use znodefs_wire::{Acl, Permissions};

/// The greatest number of paths in the message.
const NAMED_MAX: usize = 10;

/// Follows the result of [`exposure`], if the user has accepted that.
pub const EXPOSURE_ADVICE: &str = "(set a rule with 'znode access' before other hosts connect)";

/// Names those of these znodes, each with its ACL in a closed ensemble, whose modes keep other users
/// out, although every host can read them.
pub fn exposure<'a, P: AsRef<str>>(
    znodes: impl IntoIterator<Item = (P, &'a [Acl])>,
) -> Option<String> {
    let mut exposed = znodes.into_iter().filter(|(_, acl)| is_exposed(acl));
    let named = exposed.by_ref().take(NAMED_MAX).map(|(path, _)| path.as_ref().to_owned());
    let named = Vec::from_iter(named).join(", ");
    let others = match exposed.count() {
        0 => String::new(),
        count => format!(", and {count} more"),
    };
    (!named.is_empty()).then(|| {
        format!(
            "every host can read these, although their modes keep other users out: {}{others}",
            escape::whole(&named)
        )
    })
}

fn is_exposed(acl: &[Acl]) -> bool {
    let admits_all =
        |entry: &Acl| entry.scheme == "world" && entry.permissions.0 & Permissions::READ.0 != 0;
    acl.iter().any(admits_all)
        && !rule::is_ruled(acl)
        && metadata::mode(acl).is_some_and(|mode| mode & 0o004 == 0)
}
