//! `join --restore`: lets `znoded restore` write the replica's data.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use openssl::sha::sha256;
use tempfile::NamedTempFile;
use znodefs_common::program::dry_run;

use crate::cli::failure::Failure;
use crate::cli::setup::bundle::Bundle;

/// The first bytes of a backup, and of a file that gzip has compressed.
const MAGICS: [&[u8]; 2] = [b"ZNODSNAP", b"\x1f\x8b"];
/// Enough for `znoded restore` to say what a file is.
const HEAD_LENGTH: u64 = 512;

/// Copies a backup into a file that only this user can read. Of other input, which may never end,
/// copies only the beginning.
pub(super) fn copy_backup(mut input: impl Read) -> io::Result<NamedTempFile> {
    let mut head = Vec::new();
    input.by_ref().take(HEAD_LENGTH).read_to_end(&mut head)?;
    let mut file = NamedTempFile::new()?;
    file.write_all(&head)?;
    if MAGICS.iter().any(|magic| head.starts_with(magic)) {
        io::copy(&mut input, &mut file)?;
    }
    Ok(file)
}

/// A backup that can become this replica's data.
pub(super) struct Restore {
    backup: PathBuf,
    data: PathBuf,
    server_id: u8,
    ensemble_id: String,
    force: bool,
    /// Whether the replica has not been restored from it already.
    pub is_needed: bool,
}

impl Restore {
    /// Reads the whole backup and the present data, and changes nothing.
    pub(super) fn check(
        backup: &Path,
        bundle: &Bundle,
        data: &Path,
        force: bool,
    ) -> Result<Restore, Failure> {
        let server_id = bundle.server_id.ok_or_else(|| {
            Failure::usage("--restore is for the bundle of a replica: other hosts have no data")
        })?;
        // With the same ID and the same backup, all replicas become members of one new ensemble.
        let hash = sha256(bundle.authority.as_bytes());
        let ensemble_id = hex::encode(&hash[..16]);
        let mut restore = Restore {
            backup: backup.into(),
            data: data.into(),
            server_id,
            ensemble_id,
            force,
            is_needed: true,
        };
        restore.is_needed = dry_run::would_restore(&restore.znoded(&["--dry-run"])?);
        Ok(restore)
    }

    /// Writes the data, and returns what to tell the user. The replica must not run.
    pub(super) fn run(&self) -> Result<String, Failure> {
        let output = self.znoded(&[])?;
        let about_data = format!("{}: ", self.data.display());
        Ok(output
            .lines()
            .filter(|line| line.starts_with(&about_data))
            .collect::<Vec<_>>()
            .join("\n"))
    }

    fn znoded(&self, options: &[&str]) -> Result<String, Failure> {
        // One in `PATH` could be of another version.
        let beside = std::env::current_exe().map(|own| own.with_file_name("znoded"));
        let program = beside.ok().filter(|path| path.is_file()).unwrap_or("znoded".into());
        let output = Command::new(program)
            .args(["restore", "--displace", "--closed", "--ensemble-id", &self.ensemble_id])
            .args(["--id", &self.server_id.to_string()])
            .args(self.force.then_some("--force"))
            .args(options)
            .arg("--")
            .args([&self.backup, &self.data])
            .output()
            .map_err(|error| Failure::failed(format!("cannot run znoded: {error}")))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into());
        }
        let reason = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
        Err(Failure::failed(format!("cannot restore: {}", reason.trim_start_matches("znoded: "))))
    }
}
