//! Makes a subtree equal to an exported text: [`Import::read`] checks the whole text,
//! [`Import::compare`] finds the differences, and [`write()`] changes the tree.

use std::collections::HashMap;
use std::io::BufRead;

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::sysinfo::sysinfo;
use znodefs_client::Client;
use znodefs_common::subtree::counter::number_in;
use znodefs_common::subtree::{Archive, Change, Entry, Existing, Plan, WriteError, Writer};
use znodefs_file_view::metadata;
use znodefs_wire::{Acl, path};

use super::text::{self, SuspectedTypo, lines::LineError};
use super::{is_reserved, privacy};
use crate::cli::failure::{Failure, print_message};

/// Estimates of the bytes that a znode and an entry of its ACL take, without their text.
const ZNODE_MEMORY: usize = 500;
const ACL_ENTRY_MEMORY: usize = 128;

/// A checked text.
pub struct Import {
    archive: Archive<'static>,
    /// Each with the path of its znode and the number of its line.
    typos: Vec<(String, usize, SuspectedTypo)>,
}

impl Import {
    /// Reads a text for the subtree `top`. Values may have `length_max` bytes.
    pub fn read(
        input: impl BufRead,
        top: &str,
        keeps_acls: bool,
        length_max: usize,
    ) -> Result<Import, LineError> {
        let mut archive = Archive::new(top);
        let mut typos = Vec::new();
        let (mut memory, memory_max) = (0, memory_max());
        text::parse(input, length_max, |block, line| {
            let path = path::clean(&format!("{top}{}", block.path));
            let entries = block.acl.iter().flatten();
            memory +=
                entries.map(|it| ACL_ENTRY_MEMORY + it.scheme.len() + it.id.len()).sum::<usize>();
            memory += (1 + block.typos.len()) * (ZNODE_MEMORY + path.len());
            if memory as u64 > memory_max {
                return Err(format!(
                    "text too large: its paths and ACLs need more than {} MiB, half of the memory \
                     for this process (import its subtrees one at a time)",
                    memory_max >> 20
                ));
            }
            let data = archive.store(block.data.as_deref()).map_err(|error| error.to_string())?;
            typos.extend(block.typos.into_iter().map(|(line, typo)| (path.clone(), line, typo)));
            let resets_acl = keeps_acls && block.acl.is_some();
            let acl = match block.acl {
                // `complete_acls` fills it in.
                Some(acl) if keeps_acls && acl.is_empty() => acl,
                Some(acl) if keeps_acls => metadata::for_import(&acl, data.length() == 0),
                Some(acl) if metadata::is_link(&acl) => metadata::open_link(),
                _ => Acl::open(),
            };
            let entry = Entry { line, resets_acl, counter: block.counter, ..Entry::new(data, acl) };
            match archive.entries.insert(path, entry) {
                Some(first) => Err(format!("line {} has this znode already", first.line)),
                None => Ok(()),
            }
        })?;
        for (path, entry) in archive.entries.iter().filter(|(path, _)| *path != top) {
            let parent = path::parent(path).unwrap_or(top);
            if !archive.entries.contains_key(parent) {
                let name = parent.get(top.len()..).unwrap_or_default().trim_start_matches('/');
                let name = if name.is_empty() { "." } else { name };
                let reason = format!("the text lacks the parent (add the line 'znode {name}')");
                return Err(LineError { line: entry.line, reason });
            }
        }
        if archive.entries.is_empty() {
            return Err(LineError { line: 1, reason: "the text has no znode".into() });
        }
        continue_counters(&mut archive);
        Ok(Import { archive, typos })
    }

    /// Returns whether the text leaves the ACL of a znode to the importer.
    pub fn lacks_acls(&self) -> bool {
        self.archive.entries.values().any(privacy::lacks_acl)
    }

    /// Makes those znodes and the missing ancestors as private as their directories.
    pub async fn complete_acls(&mut self, client: &Client) -> Result<(), Failure> {
        let completed = privacy::complete_acls(client, &mut self.archive).await;
        let top = &self.archive.top;
        if completed.map_err(|error| Failure::operation(top, error, |_| None))? {
            print_message(&format!(
                "{top} stays private (to open it, add 'acl world:anyone:cdrwa' after 'znode .')"
            ));
        }
        Ok(())
    }

    /// Finds the changes that make the tree equal to the text. With `prune`, they delete what the
    /// text lacks.
    pub async fn compare(
        &self,
        client: &Client,
        prune: bool,
        progress: impl FnMut(),
    ) -> Result<Plan<'_>, Failure> {
        let archive = &self.archive;
        let mut paths = archive.entries.keys();
        if let Some(path) = paths.find(|path| is_reserved(client, &archive.top, path)) {
            return Err(failure_at(archive, path, "/zookeeper belongs to the servers"));
        }
        let existing = if prune { Existing::Prune } else { Existing::Reset };
        let plan = Plan::compare(client, archive, existing, progress).await;
        let plan = plan.map_err(|error| failure(archive, error))?;
        if let Some(path) = plan.occupied.first() {
            return Err(failure_at(archive, path, &format!("{path} exists and is ephemeral")));
        }
        for (path, line, typo) in &self.typos {
            let checked = check(&plan, path, typo);
            checked.map_err(|reason| Failure::failed(format!("line {line}: {reason}")))?;
        }
        Ok(plan)
    }
}

/// Makes new sequential znodes sort after those of the text, also if that has no counters.
fn continue_counters(archive: &mut Archive<'_>) {
    let mut next = HashMap::<String, i32>::new();
    for path in archive.entries.keys() {
        if let (Some(parent), Some(number)) = (path::parent(path), number_in(path::name(path))) {
            let counter = next.entry(parent.into()).or_default();
            *counter = (number + 1).max(*counter);
        }
    }
    for (parent, counter) in next {
        if let Some(entry) = archive.entries.get_mut(&parent) {
            entry.counter = entry.counter.max(counter);
        }
    }
}

/// Returns how many bytes a text may take, so that endless input ends. No fixed number would admit
/// the export of every tree.
fn memory_max() -> u64 {
    let of_machine = sysinfo().map_or(u64::MAX, |info| info.ram_total());
    let of_process = [Resource::RLIMIT_AS, Resource::RLIMIT_DATA]
        .map(|resource| getrlimit(resource).map_or(u64::MAX, |(soft, _)| soft));
    of_process.into_iter().fold(of_machine, u64::min) / 2
}

/// Fails if a suspected typo in the znode `path` would change the tree for the worse.
fn check(plan: &Plan<'_>, path: &str, typo: &SuspectedTypo) -> Result<(), String> {
    match (typo, plan.changes.get(path)) {
        (SuspectedTypo::Blanks(name), Some(Change::Create(_))) => {
            let meant = path::join(path::parent(path).unwrap_or("/"), name);
            match plan.changes.get(&meant) {
                Some(Change::Delete(_)) => Err(format!(
                    "the name has a blank, so '{path}' would replace '{meant}' (remove the \
                     blank, or quote the path)"
                )),
                _ => Ok(()),
            }
        }
        (SuspectedTypo::Hash(entry), Some(Change::Create(new) | Change::Recreate(_, new)))
            if new.acl.contains(entry) =>
        {
            entry.check_hash().map_err(|error| error.to_string())
        }
        (SuspectedTypo::Hash(entry), Some(Change::Update { acl: Some(acl), .. }))
            if !acl.old.contains(entry) =>
        {
            entry.check_hash().map_err(|error| error.to_string())
        }
        _ => Ok(()),
    }
}

/// Changes the tree. `incomplete` ends the message of a failure after some changes.
pub async fn write(
    client: &Client,
    plan: &Plan<'_>,
    incomplete: &str,
    progress: impl FnMut(),
) -> Result<(), Failure> {
    let mut writer = Writer::new(client);
    writer.write(plan, progress).await.map_err(|error| {
        let outcome = if writer.has_written() { incomplete } else { "nothing was changed" };
        Failure::failed(format!("{}; {outcome}", failure(plan.archive, error).message()))
    })
}

/// Describes an error, with the line of its znode.
pub fn failure(archive: &Archive<'_>, error: WriteError) -> Failure {
    let hint = error.is_race().then(|| "another client has changed the tree meanwhile".into());
    match error {
        WriteError::Request { path, error } => {
            failure_at(archive, &path, Failure::operation(&path, *error, |_| hint).message())
        }
        WriteError::Refused { ref path, .. } => failure_at(archive, path, &error.to_string()),
        WriteError::TemporaryFile(_) => Failure::failed(error.to_string()),
    }
}

fn failure_at(archive: &Archive<'_>, path: &str, reason: &str) -> Failure {
    match archive.entries.get(path).map_or(0, |entry| entry.line) {
        0 => Failure::failed(reason),
        line => Failure::failed(format!("line {line}: {reason}")),
    }
}
