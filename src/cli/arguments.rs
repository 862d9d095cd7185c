//! Parsers for arguments that several commands share.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use znodefs::client::{ConnectString, Error};
use znodefs::path;

use super::failure::Failure;

/// Parses a znode path. Ignores redundant slashes, as in file paths.
pub fn parse_path(text: &str) -> Result<String, String> {
    let path = path::clean(text);
    match path::validate(&path) {
        Ok(()) => Ok(path),
        Err(_) if !path.is_empty() && path::validate(&format!("/{path}")).is_ok() => {
            Err(format!("must start with / (did you mean '/{path}'?)"))
        }
        Err(error) => Err(error.reason.to_string()),
    }
}

/// Parses a znode path and rejects the root, which cannot be created or deleted.
pub fn parse_path_below_root(text: &str) -> Result<String, String> {
    match parse_path(text)?.as_str() {
        "/" => Err("the root znode cannot be used here".into()),
        path => Ok(path.into()),
    }
}

/// Parses the value of `-s` after a command that has no `-s` of its own.
pub fn parse_servers_after_command(text: &str) -> Result<ConnectString, String> {
    if text.starts_with('/') {
        return Err(
            "-s expects a list of servers (to print a znode's stat, use 'znode stat')".into()
        );
    }
    text.parse().map_err(|error: Error| error.to_string())
}

/// Parses a duration such as `500ms`, `10s`, `2m`, `1h` or `1d`. The default unit is seconds.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // The protocol limits TTLs to 40 bits of milliseconds.
    znodefs::duration::parse(text, Duration::from_secs(1_000_000_000))
        .ok_or_else(|| "expected a duration such as 500ms, 10s, 2m or 1h".into())
}

pub fn parse_request_length(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(length) if (1024..=i32::MAX as usize).contains(&length) => Ok(length),
        _ => Err(format!("expected a number of bytes between 1024 and {}", i32::MAX)),
    }
}

/// Parses a duration that may be 0.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    if text.parse() == Ok(0.0) { Ok(Duration::ZERO) } else { parse_duration(text) }
}

pub fn parse_acl(text: &str) -> Result<AclList, String> {
    znodefs::Acl::parse_list(text).map(AclList).map_err(|error| error.to_string())
}

/// A newtype because clap would take a `Vec` for a repeatable option.
#[derive(Clone, Debug)]
pub struct AclList(pub Vec<znodefs::Acl>);

/// Returns the bytes of an argument, or of standard input for `-`.
pub fn read_data_argument(argument: &OsStr) -> Result<Bytes, Failure> {
    if argument != "-" {
        return Ok(Bytes::copy_from_slice(argument.as_bytes()));
    }
    let mut data = Vec::new();
    std::io::stdin()
        .read_to_end(&mut data)
        .map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    Ok(data.into())
}

fn read_data_file(file: &PathBuf) -> Result<Bytes, Failure> {
    match std::fs::read(file) {
        Ok(data) => Ok(data.into()),
        Err(error) => Err(Failure::failed(format!("cannot read {}: {error}", file.display()))),
    }
}

/// Returns the data of a command that accepts DATA or `--file`; `None` if neither is given.
pub fn read_data(
    argument: Option<&OsString>,
    file: Option<&PathBuf>,
) -> Result<Option<Bytes>, Failure> {
    match (argument, file) {
        (Some(argument), _) => read_data_argument(argument).map(Some),
        (None, Some(file)) => read_data_file(file).map(Some),
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redundant_slashes_are_removed_and_a_missing_one_is_suggested() {
        assert_eq!(parse_path("/app//db/"), Ok("/app/db".into()));
        assert_eq!(parse_path_below_root("/app/"), Ok("/app".into()));
        assert!(parse_path_below_root("//").unwrap_err().contains("root"));
        assert!(parse_path("app/db/").unwrap_err().contains("did you mean '/app/db'?"));
        assert!(parse_path("/a/../b").unwrap_err().contains(".."));
        assert!(parse_path("").is_err());
    }
}
