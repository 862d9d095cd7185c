//! Shell quoting for the commands that messages suggest.

use std::path::Path;

/// Quotes a path for a command that the user will copy.
pub(crate) fn shell_word(path: &Path) -> String {
    let path = path.to_string_lossy();
    shlex::try_quote(&path).map_or_else(|_| path.to_string(), String::from)
}
