//! The machine that a command runs on: its clock, its names, its users and its systemd.

use std::ffi::OsString;
use std::net::{TcpListener, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use nix::sys::utsname::uname;
use nix::unistd::{User, geteuid};
use znodefs_common::program::mount_table::znodefs_mounts;

use super::host_name::HostName;
use crate::cli::failure::Failure;

/// Returns the seconds since 1970.
pub fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

pub fn own_name() -> String {
    uname().map(|names| names.nodename().to_string_lossy().into_owned()).unwrap_or_default()
}

/// Returns whether this machine has the name, or an address to which the name resolves.
pub fn is_named(name: &HostName) -> bool {
    let addresses = || (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
    name.matches(&own_name()) || addresses().any(|address| TcpListener::bind(address).is_ok())
}

/// Returns the user of `znoded.service`, if it exists and this process can give it files.
pub fn replica_user() -> Option<User> {
    let user = User::from_name("znodefs").ok()??;
    geteuid().is_root().then_some(user)
}

/// Returns whether systemd runs and has the units of znodefs.
pub fn has_units() -> bool {
    Path::new("/run/systemd/system").is_dir() && systemctl(&["cat", "znoded.service"]).is_ok()
}

pub fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    let reason = match Command::new("systemctl").args(arguments).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
        Err(error) => error.to_string(),
    };
    Err(Failure::failed(format!("'systemctl {}' failed: {reason}", arguments.join(" "))))
}

/// Returns `znode-mount`, preferably the one beside this program.
pub fn mount_program() -> Command {
    let beside = std::env::current_exe().map(|own| own.with_file_name("znode-mount"));
    Command::new(beside.ok().filter(|path| path.exists()).unwrap_or("znode-mount".into()))
}

/// Validates mount options by running `znode-mount`, if it is installed. The mountpoint is an empty
/// string, so nothing is mounted.
pub fn check_mount_options(options: &str) -> Result<(), Failure> {
    let arguments = [&format!("--options={options}"), "unused.invalid", ""];
    match mount_program().args(arguments).env("ZNODE_CONFIG", "").output() {
        Ok(output) if output.status.code() == Some(2) => {
            let message = String::from_utf8_lossy(&output.stderr);
            Err(Failure::usage(message.trim().trim_start_matches("znode-mount: ")))
        }
        _ => Ok(()),
    }
}

/// Returns where znodefs is mounted.
pub fn mountpoints() -> Vec<String> {
    let mounts = znodefs_mounts().into_iter();
    mounts.filter_map(|mount| mount.mountpoint.into_os_string().into_string().ok()).collect()
}

pub fn is_connected(mountpoint: &str) -> bool {
    let state = std::fs::read(Path::new(mountpoint).join("@status/state"));
    state.is_ok_and(|state| state == b"connected\n")
}

/// Returns the instance of a unit for a clean path, as `systemd-escape --path` does.
pub fn unit_instance(path: &str) -> String {
    let escape = |(index, byte): (usize, u8)| match byte {
        b'/' => "-".into(),
        b'.' if index > 0 => ".".into(),
        _ if byte.is_ascii_alphanumeric() || b":_".contains(&byte) => char::from(byte).into(),
        _ => format!("\\x{byte:02x}"),
    };
    path.trim_matches('/').bytes().enumerate().map(escape).collect()
}

/// Returns the path of a [`unit_instance`].
pub fn unit_path(instance: &str) -> PathBuf {
    let escaped = format!("/{}", instance.replace('-', "/").replace("\\x", "%"));
    OsString::from_vec(percent_encoding::percent_decode_str(&escaped).collect()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountpoints_are_escaped_for_systemd() {
        assert_eq!(unit_instance("/mnt/zk"), "mnt-zk");
        assert_eq!(unit_instance("/.a/b-c.d é"), r"\x2ea-b\x2dc.d\x20\xc3\xa9");
        assert_eq!(unit_path(&unit_instance("/.a/b-c%41\\x é")), Path::new("/.a/b-c%41\\x é"));
    }
}
