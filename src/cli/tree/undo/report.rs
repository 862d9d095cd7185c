//! Describes an undo to the user, for both the command and the console.

use znodefs_common::difference;
use znodefs_common::subtree::Change;

use super::Undo;
use crate::cli::connector::Connector;
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;
use crate::cli::tree::import::failure;

impl Undo<'_> {
    /// Returns the lines that one of its changes removes from and adds to an existing znode.
    pub fn differences(&self, change: &Change<'_>) -> Result<Vec<String>, Failure> {
        let Change::Update { data, acl } = change else { return Ok(Vec::new()) };
        let archive = self.plan.archive;
        let mut lines =
            acl.as_ref().map_or(Vec::new(), |acl| difference::of_acls(&acl.old, &acl.new));
        if let Some(data) = data {
            let load = |value| archive.load(value).map_err(|error| failure(archive, error));
            let (old, new) = (load(data.old)?, load(data.new)?);
            lines.extend(difference::of_values(old.as_deref(), new.as_deref()));
        }
        Ok(lines)
    }

    /// Returns the command that reverses it, and every later change there. `top` is the user's path.
    pub fn reverse(&self, connector: &Connector<'_>, top: &str) -> String {
        let is_creation = |it: &Change<'_>| matches!(it, Change::Create(_) | Change::Recreate(..));
        let prune = if self.plan.changes.values().any(is_creation) { " --prune" } else { "" };
        let mut servers = String::new();
        if !connector.has_default_servers() {
            servers = format!(" -s {}", shell_word(&connector.servers.to_string()));
        }
        format!("znode{servers} undo {} --to {}{prune}", shell_word(top), self.before)
    }
}
