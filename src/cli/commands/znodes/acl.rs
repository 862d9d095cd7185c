//! `znode acl`: prints or changes a znode's access control list.

use std::io::Write;

use znodefs_client::{Client, Operations};
use znodefs_file_view::metadata;
use znodefs_wire::{ErrorCode, path};

use crate::cli::arguments::{AclList, parse_acl, parse_path};
use crate::cli::failure::{Failure, key_note, no_node_hint, print_message};
use crate::cli::output::{Progress, print_line, shell_word};
use crate::cli::tree::acl::edit::{AclEdit, is_more_private, parse_grant, parse_revoke};
use crate::cli::tree::acl::{AclBatch, Found, PathError, is_masked, set};
use crate::cli::tree::rules;

/// Print or change a znode's access control list
#[derive(Debug, clap::Args)]
#[command(after_help = "\
An entry has the form SCHEME:ID:PERMISSIONS. Permissions: c (create children), d (delete children),
r (read data and list children), w (set data), a (set the ACL). Changing an ACL does not change
those of existing children. Outside of access rules, a new znode inherits its parent's ACL only if
the parent is private, and either a mount or this program creates it, or the ensemble has roles.
For the scheme digest, the ID is USER:HASH, never the password:
  printf %s 'USER:PASSWORD' | openssl dgst -sha1 -binary | base64      prints HASH

Examples:
  znode acl /app                            same as znode acl get /app
  znode acl set /app world:anyone:r
  znode acl set -R /app world:anyone:r      the whole subtree, private znodes too
  znode acl grant -R /app x509:CN=web3:r    add one identity, and keep the others
  znode --auth digest:me:secret acl set /app world:anyone:r,auth::cdrwa")]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct AclCommand {
    /// Print the ACL of this znode
    #[arg(value_parser = parse_path, required = true)]
    path: Option<String>,
    #[command(subcommand)]
    action: Option<AclAction>,
}

#[derive(Debug, clap::Subcommand)]
enum AclAction {
    /// Print the ACL, one entry per line
    #[command(after_help = "Example:\n  znode acl get /app")]
    Get {
        /// Path of the znode
        #[arg(value_parser = parse_path)]
        path: String,
    },
    /// Replace the ACL; keeps the times, modes and symbolic links that mounts store there
    #[command(after_help = "Example:\n  znode acl set /app world:anyone:r")]
    Set {
        /// Path of the znode
        #[arg(value_parser = parse_path)]
        path: String,
        /// The new ACL: entries separated by commas or newlines
        #[arg(value_name = "SCHEME:ID:PERMISSIONS,…", value_parser = parse_acl)]
        acl: AclList,
        /// Fail unless the ACL has this version (aversion)
        #[arg(long, value_name = "N")]
        version: Option<i32>,
        /// Replace the ACLs of all descendants too (not atomic); leaves out /zookeeper
        #[arg(short = 'R', short_alias = 'r', long, conflicts_with = "version")]
        recursive: bool,
    },
    /// Give one identity more permissions; keeps all other entries
    #[command(after_help = "\
Example:
  znode acl grant -R /app x509:CN=backup,O=Example:r

With -R, a znode is private if an identity that may read PATH may not read it. It is reported and
left out, with its descendants.")]
    Grant {
        /// Path of the znode
        #[arg(value_parser = parse_path)]
        path: String,
        /// The identity and the permissions to add
        #[arg(value_name = "SCHEME:ID:PERMISSIONS", value_parser = parse_grant)]
        entry: AclEdit,
        /// Change descendants too (not atomic); leaves out private ones and /zookeeper
        #[arg(short = 'R', short_alias = 'r', long)]
        recursive: bool,
        /// Change private descendants too
        #[arg(long, requires = "recursive")]
        all: bool,
    },
    /// Remove permissions from one identity; keeps all other entries
    #[command(after_help = "\
Examples:
  znode acl revoke -R /app x509:CN=backup,O=Example    remove its entries
  znode acl revoke /app world:anyone:cdwa              keep only r
  znode acl revoke /app digest:bob                     whatever the password

The identity keeps what other entries allow, such as world:anyone. The command fails
for a znode whose ACL would have no identity left.")]
    Revoke {
        /// Path of the znode
        #[arg(value_parser = parse_path)]
        path: String,
        /// The identity, and the permissions to remove [default: all]
        #[arg(value_name = "SCHEME:ID[:PERMISSIONS]", value_parser = parse_revoke)]
        identity: AclEdit,
        /// Change all descendants too (not atomic); leaves out /zookeeper
        #[arg(short = 'R', short_alias = 'r', long)]
        recursive: bool,
    },
}

impl AclCommand {
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        let action = self.action.or(self.path.map(|path| AclAction::Get { path }));
        // Unreachable: clap requires a path or a subcommand.
        let Some(action) = action else { return Err(Failure::usage("acl: no path")) };
        let (AclAction::Get { path }
        | AclAction::Set { path, .. }
        | AclAction::Grant { path, .. }
        | AclAction::Revoke { path, .. }) = &action;
        let path = path.clone();
        let Err(failure) = action.run(client).await else { return Ok(()) };
        if matches!(failure, Failure::Denied(_))
            && let Some(hint) = rules::hint(client, &path).await
        {
            return Err(Failure::failed(format!(
                "{path}: {} ({hint}){}",
                ErrorCode::NoAuth,
                key_note()
            )));
        }
        Err(failure)
    }
}

impl AclAction {
    async fn run(self, client: &Client) -> Result<(), Failure> {
        match self {
            AclAction::Get { path } => {
                let (acl, _) =
                    client.get_acl(&path).await.map_err(|error| failure((path.clone(), error)))?;
                let mut out = std::io::stdout().lock();
                for entry in acl {
                    print_line(&mut out, entry)?;
                }
                Ok(out.flush()?)
            }
            AclAction::Set { path, acl, recursive: true, .. } => {
                let mut progress = Progress::new("changed");
                let mut batch = AclBatch::new(client);
                // All znodes are read first, since the new ACL may forbid that.
                let znodes = batch.read_subtree(&path).await.map_err(failure)?;
                let written =
                    batch.write(znodes, |_| Some(acl.0.clone()), move || progress.advance());
                written.await.map_err(failure)?;
                Failure::last_of(batch.refused.into_iter().map(failure))
            }
            AclAction::Grant { path, entry, recursive, all } => {
                edit(client, &path, &entry, recursive, all).await
            }
            AclAction::Revoke { path, identity, recursive } => {
                edit(client, &path, &identity, recursive, true).await
            }
            AclAction::Set { path, acl, version, .. } => {
                let result = set(client, &path, &acl.0, version).await;
                result.map_err(|error| {
                    Failure::operation(&path, error, |code| match code {
                        ErrorCode::BadVersion => {
                            Some(format!("see aversion in 'znode stat {}'", shell_word(&path)))
                        }
                        code => no_node_hint(&path, code),
                    })
                })
            }
        }
    }
}

fn failure((path, error): PathError) -> Failure {
    Failure::operation(&path, error, |code| no_node_hint(&path, code))
}

async fn edit(
    client: &Client,
    top: &str,
    edit: &AclEdit,
    is_recursive: bool,
    includes_private: bool,
) -> Result<(), Failure> {
    drop(client.sync(top));
    let (acl, stat) = client.get_acl(top).await.map_err(|error| failure((top.into(), error)))?;
    let mut batch = AclBatch::new(client);
    let mut znodes = if is_recursive {
        batch.read_subtree(top).await.map_err(failure)?
    } else {
        vec![Found { path: top.into(), acl: acl.clone(), stat }]
    };
    let is_left_out = |znode: &Found| !includes_private && is_more_private(&znode.acl, &acl);
    prune(&mut znodes, is_left_out);
    let mut failures = Vec::new();
    let mut has_changed = false;
    let change = |old: &Found| {
        // It may have become private since it was first read.
        if old.path != top && is_left_out(old) {
            return None;
        }
        let mut new = edit.apply(&old.acl);
        // Servers mask hashes for a client that may not change the ACL, and then refuse it.
        if new == old.acl && !is_masked(&new) {
            return None;
        }
        has_changed = true;
        new.retain(|entry| !metadata::is_entry(entry));
        if new.iter().all(|entry| entry.permissions.0 == 0) {
            let reason = "cannot revoke its last identity (first grant it to another one)";
            failures.push(Failure::failed(format!("{}: {reason}", old.path)));
            return None;
        }
        Some(new)
    };
    let mut progress = Progress::new("changed");
    batch.write(znodes, change, move || progress.advance()).await.map_err(failure)?;
    if !has_changed && matches!(edit, AclEdit::Revoke(_)) {
        print_message(&format!("{top}: nothing to revoke: no entry matches"));
    }
    Failure::last_of(failures.into_iter().chain(batch.refused.into_iter().map(failure)))
}

/// Reports and removes private subtrees of znodes in depth-first order.
fn prune(znodes: &mut Vec<Found>, is_private: impl Fn(&Found) -> bool) {
    let mut private: Option<String> = None;
    znodes.retain(|znode| {
        if private.as_ref().is_some_and(|private| path::is_within(&znode.path, private)) {
            return false;
        }
        private = is_private(znode).then(|| znode.path.clone());
        if let Some(path) = &private {
            print_message(&format!("left out {path}: it is private (include it with --all)"));
        }
        private.is_none()
    });
}
