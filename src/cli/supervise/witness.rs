//! Reports to `znode` the signals that the terminal sends to the job's process group, even if the
//! job catches or ignores them.
//!
//! The witness is a child of `znode` in that group, where flock(1) itself would be. It reports the
//! signals of keypresses such as Ctrl-C, and stops when the group is stopped. It exists only if
//! there is a controlling terminal.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, setpgid};
use rustix::net::RecvFlags;
use znodefs_common::program::helper::Helper;
use znodefs_common::program::is_ignored;

use super::channel::{self, Peer};
use super::fork::{close_all_but, fork, inheritable};

const WITNESS: Helper = Helper { title: "znode (watches the terminal)", name: c"znode" };

/// The signal of a keypress such as Ctrl-C, and the process group that received it.
pub type Key = (Signal, Pid);
type Message = (i32, i32);

pub struct Witness {
    peer: Peer,
}

impl Witness {
    /// Returns when it is in the group. That may wait for a mount, since it closes its descriptors.
    pub fn join(group: Pid) -> Option<Witness> {
        let peer = Peer::start(|socket| {
            let socket = inheritable(socket)?;
            fork(WITNESS, || {
                let _ = main(&socket, group.as_raw());
            })
        });
        let witness = Witness { peer: peer.ok()? };
        witness.peer.receive_blocking::<()>()?;
        setpgid(witness.pid(), group).ok()?;
        Some(witness)
    }

    pub fn pid(&self) -> Pid {
        self.peer.pid()
    }

    /// An earlier key still names the earlier group, however late it is read.
    pub fn move_to(&self, group: Pid) {
        let _ = setpgid(self.pid(), group);
        self.peer.socket.send(&group.as_raw(), None);
        self.resume();
    }

    pub fn resume(&self) {
        let _ = kill(self.pid(), Signal::SIGCONT);
    }

    /// Returns the next key, or `None` if the witness has died. Cancel-safe.
    pub async fn next_key(&self) -> Option<Key> {
        key(self.peer.socket.receive().await?.0)
    }

    /// Ends it, and returns the keys that were not read.
    pub fn dismiss(self) -> Vec<Key> {
        // In a group of its own, nothing stops it again.
        self.move_to(self.pid());
        self.peer.finish_sending();
        std::iter::from_fn(|| key(self.peer.receive_blocking()?)).collect()
    }
}

fn key((signal, group): Message) -> Option<Key> {
    Some((Signal::try_from(signal).ok()?, Pid::from_raw(group)))
}

fn main(socket: &OwnedFd, mut group: i32) -> io::Result<()> {
    let mut blocked = SigSet::all();
    for stop in [Signal::SIGTSTP, Signal::SIGTTIN, Signal::SIGTTOU] {
        blocked.remove(stop);
    }
    blocked.thread_block()?;
    // While it is stopped, it would not notice the end of `znode`.
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    close_all_but(&[Some(socket.as_raw_fd())])?;
    let keys = [Signal::SIGINT, Signal::SIGQUIT].into_iter().filter(|key| !is_ignored(*key));
    let keys = SignalFd::with_flags(&keys.collect(), SfdFlags::SFD_NONBLOCK)?;
    channel::send(socket, &(), None);

    loop {
        let mut sources =
            [socket.as_fd(), keys.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        poll(&mut sources, PollTimeout::NONE)?;
        while let Some(received) = keys.read_signal()? {
            // Programs signal their own group too, as timeout(1) does.
            if received.ssi_code == libc::SI_KERNEL {
                let message: Message = (received.ssi_signo.cast_signed(), group);
                channel::offer(socket, &message);
            }
        }
        if sources[0].any() == Some(true) {
            (group, _) = channel::receive(socket, RecvFlags::empty())?;
        }
    }
}
