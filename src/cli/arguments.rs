//! Parsers for arguments that several commands share.

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use znodefs_client::{ConnectString, Error};
use znodefs_common::program::mounted;
use znodefs_wire::{Acl, path};

use super::failure::Failure;

pub use znodefs_file_view::duration::parse_argument as parse_duration;

/// Parses a znode path. Ignores redundant slashes, as in file paths.
pub fn parse_path(text: &str) -> Result<String, String> {
    let path = path::clean(text);
    if !path.is_empty()
        && !path.starts_with('/')
        && let Some(znode) = mounted::znode_of_relative(&path)
    {
        let znode = znodefs_client::escape::whole(&znode);
        return Err(format!(
            "must start with / and name a znode, not a file on a mount (did you mean '{znode}'?)"
        ));
    }
    match path::validate(&path) {
        Ok(()) => Ok(path),
        Err(_) if !path.is_empty() && path::validate(&format!("/{path}")).is_ok() => {
            let path = znodefs_wire::escape::without_password(&path);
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

/// Parses a duration that may be 0. As for flock(1), seconds may be any decimal number, such as `.5`.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    /// The limit of [`parse_duration`].
    const SECONDS_MAX: f64 = 1e9;
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    if number.parse() == Ok(0.0) && parse_duration(&format!("1{unit}")).is_ok() {
        return Ok(Duration::ZERO);
    }
    match text.parse() {
        Ok(seconds) if (0.0..=SECONDS_MAX).contains(&seconds) => {
            Ok(Duration::from_secs_f64(seconds))
        }
        _ => parse_duration(text),
    }
}

pub fn parse_acl(text: &str) -> Result<AclList, String> {
    let acl = Acl::parse_list(text).map_err(|error| error.to_string())?;
    acl.iter().try_for_each(Acl::check_hash).map_err(|error| error.to_string())?;
    Ok(AclList(acl))
}

/// A newtype because clap would take a `Vec` for a repeatable option.
#[derive(Clone, Debug)]
pub struct AclList(pub Vec<Acl>);

/// Returns the bytes of an argument, or of standard input for `-`.
pub fn read_data_argument(argument: &OsStr, length_max: usize) -> Result<Bytes, Failure> {
    if argument == "-" {
        read_limited(Ok(std::io::stdin()), "standard input", length_max)
    } else {
        Ok(Bytes::copy_from_slice(argument.as_bytes()))
    }
}

/// Stops reading as soon as the data cannot fit into a request.
fn read_limited(
    input: std::io::Result<impl Read>,
    name: impl Display,
    length_max: usize,
) -> Result<Bytes, Failure> {
    let mut data = Vec::new();
    let read = input.and_then(|input| input.take(length_max as u64 + 1).read_to_end(&mut data));
    read.map_err(|error| Failure::failed(format!("cannot read {name}: {error}")))?;
    if data.len() > length_max {
        Err(Failure::too_large(name, length_max))
    } else {
        Ok(data.into())
    }
}

/// Returns the data of a command that accepts DATA or `--file`; `None` if neither is given.
pub fn read_data(
    argument: Option<&OsString>,
    file: Option<&PathBuf>,
    length_max: usize,
) -> Result<Option<Bytes>, Failure> {
    match (argument, file) {
        (Some(argument), _) => read_data_argument(argument, length_max).map(Some),
        (None, Some(file)) => read_limited(File::open(file), file.display(), length_max).map(Some),
        (None, None) => Ok(None),
    }
}

/// Returns the option of `command` of which `data` is a misspelling. Other data may begin with
/// hyphens too, such as `-1` or the options of another program.
pub fn misspelled_option<'a>(command: &'a clap::Command, data: &str) -> Option<&'a str> {
    let typed = data.strip_prefix("--")?.split('=').next()?;
    command.get_arguments().filter_map(clap::Arg::get_long).find(|option| {
        let is_abbreviation = typed.len() >= 3 && option.starts_with(typed);
        is_abbreviation || strsim::osa_distance(typed, option) <= 1 + option.len() / 8
    })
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
