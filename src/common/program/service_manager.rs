//! Notifications to systemd (`sd_notify(3)`). They do nothing without a service manager.
//!
//! The crate `sd-notify` does not support sockets in the abstract namespace.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use nix::sys::signal::{SigHandler, Signal, signal};
use znodefs_client::escape;

/// Returns whether systemd expects notifications from this process (`NOTIFY_SOCKET`).
pub fn is_present() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Makes a service ignore SIGHUP. systemd takes an end by that signal for a success, and would not
/// restart it.
pub fn survive_hangups() {
    if is_present() {
        // SAFETY: ignoring a signal installs no handler. It fails only for an invalid signal.
        let _ = unsafe { signal(Signal::SIGHUP, SigHandler::SigIgn) };
    }
}

/// Reports that the service is ready, and that this is its main process.
pub fn ready() {
    notify(&format!("READY=1\nMAINPID={}\n", std::process::id()));
}

/// Like [`ready`], with the first [`status`].
pub fn ready_with(line: &str) {
    notify(&format!("READY=1\nMAINPID={}\nSTATUS={}\n", std::process::id(), escape::whole(line)));
}

/// Sets the line that `systemctl status` shows.
pub fn status(line: &str) {
    notify(&format!("STATUS={}\n", escape::whole(line)));
}

/// Returns the unit's `WatchdogSec=`. systemd passes it only to the process of `ExecStart=`.
pub fn watchdog_timeout() -> Option<Duration> {
    let microseconds = std::env::var("WATCHDOG_USEC").ok()?.parse().ok()?;
    (microseconds > 0).then(|| Duration::from_micros(microseconds))
}

/// Returns whether systemd has started this process beside a main process, as for `ExecReload=`.
pub fn is_reload() -> bool {
    std::env::var_os("MAINPID").is_some()
}

/// Resets the timer of `WatchdogSec=`.
pub fn alive() {
    notify("WATCHDOG=1\n");
}

/// Makes systemd act as if `WatchdogSec=` had expired, even in a unit without that setting.
pub fn hung() {
    notify("WATCHDOG=trigger\n");
}

/// Reports that the service is shutting down.
pub fn stopping() {
    notify("STOPPING=1\n");
}

fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(socket = %socket.display(), %error, "cannot notify the service manager");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    // A service manager that is stuck must not stop its services.
    sender.set_write_timeout(Some(Duration::from_secs(10)))?;
    sender.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_in_the_abstract_namespace_is_notified() {
        let name = format!("znodefs-notify-{}", fastrand::u64(..));
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let receiver = UnixDatagram::bind_addr(&address).unwrap();
        send(format!("@{name}").as_ref(), "READY=1").unwrap();
        let mut buffer = [0; 16];
        let length = receiver.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1");
    }
}
