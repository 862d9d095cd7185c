//! `znode set`: replaces a znode's data.

use std::ffi::OsString;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;

use znodefs_client::{Client, Error, Operations};
use znodefs_wire::{CreateMode, ErrorCode};

use crate::cli::arguments::{parse_path, read_data};
use crate::cli::failure::Failure;
use crate::cli::output::shell_word;
use crate::cli::tree::privacy;

/// Replace a znode's data
///
/// The update is atomic. It triggers watches even if the data does not change.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode set /app/mode active
  znode set /app/config --file config.toml
  sort names > sorted && znode set /app/names - < sorted
  znode set --version 3 /app/mode active    fail if the data changed since version 3
  znode set --create /app/mode active       create the znode if it does not exist")]
// clap would name the required group before PATH.
#[command(override_usage = "znode set [OPTIONS] <PATH> <DATA|--file <FILE>|--null>")]
#[command(group = clap::ArgGroup::new("value").required(true))]
pub struct SetCommand {
    /// Path of the znode
    #[arg(value_parser = parse_path)]
    path: String,
    /// New data, or - to read standard input, which must not be empty
    #[arg(group = "value", allow_hyphen_values = true)]
    data: Option<OsString>,
    /// Read the new data from a file
    #[arg(long, value_name = "FILE", group = "value")]
    file: Option<PathBuf>,
    /// Set the data to null
    #[arg(long, group = "value")]
    null: bool,
    /// Fail unless the data has this version
    #[arg(long, value_name = "N", conflicts_with = "create")]
    version: Option<i32>,
    /// Create the znode if it does not exist
    #[arg(long)]
    create: bool,
}

impl SetCommand {
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        let data = read_data(self.data.as_ref(), self.file.as_ref(), client.request_length_max())?;
        // A pipe does not show that its writer has failed.
        let is_piped = self.data.as_ref().is_some_and(|data| data == "-")
            || self
                .file
                .as_ref()
                .is_some_and(|file| file.metadata().is_ok_and(|it| it.file_type().is_fifo()));
        if is_piped && data.as_deref() == Some(b"") {
            let input =
                self.file.as_ref().map_or("standard input".into(), |it| it.to_string_lossy());
            return Err(Failure::failed(format!(
                "{}: not set: {input} is empty (to store an empty value, run: znode set {}{} '')",
                self.path,
                if self.create { "--create " } else { "" },
                shell_word(&self.path)
            )));
        }
        let mut result = client.set_data(&self.path, data.clone(), self.version).await.map(drop);
        // Retry if another client creates or deletes the znode between the two requests.
        while self.create && failed_with(&result, ErrorCode::NoNode) {
            let mode = CreateMode::Persistent;
            result = match privacy::default_acl(client, &self.path).await {
                Ok(acl) => client.create(&self.path, data.clone(), acl, mode).await.map(drop),
                Err(error) => Err(error),
            };
            if failed_with(&result, ErrorCode::NoNode) {
                break;
            }
            if failed_with(&result, ErrorCode::NodeExists) {
                result = client.set_data(&self.path, data.clone(), None).await.map(drop);
            }
        }
        result.map_err(|error| Failure::operation(&self.path, error, |code| self.hint(code)))
    }

    fn hint(&self, code: ErrorCode) -> Option<String> {
        let path = shell_word(&self.path);
        match code {
            ErrorCode::NoNode if self.create => {
                Some(format!("its parent does not exist; use 'znode create -p {path}'"))
            }
            ErrorCode::NoNode => Some("use --create to create it".into()),
            ErrorCode::BadVersion => {
                Some(format!("see the current version with 'znode stat {path}'"))
            }
            _ => None,
        }
    }
}

fn failed_with(result: &Result<(), Error>, code: ErrorCode) -> bool {
    matches!(result, Err(error) if error.code() == Some(code))
}
