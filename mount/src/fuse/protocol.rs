//! The FUSE handshake: which capabilities the mount requests, and what a successor must know of it.

use fuser::{InitFlags, KernelConfig, Version};
use serde::{Deserialize, Serialize};

/// The maximum length of a write, so that one request can write a whole value.
const WRITE_LENGTH_MAX: u32 = 1 << 20;

/// The capabilities without which the mount logs a warning.
const WANTED: [InitFlags; 7] = [
    // The open request includes the truncation, so that it is committed together with the writes.
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    // Allows parallel operations in a directory.
    InitFlags::FUSE_PARALLEL_DIROPS,
    // The mode and the umask arrive separately, and the adapter applies the umask.
    InitFlags::FUSE_DONT_MASK,
    // Files never have set-user-ID bits that a write would clear.
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    // Allows shared mappings of files that bypass the page cache.
    InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    // Locks apply across machines.
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
];

/// The capabilities that the mount uses if the kernel has them.
const OPTIONAL: InitFlags = InitFlags::FUSE_ASYNC_READ
    .union(InitFlags::FUSE_BIG_WRITES)
    .union(InitFlags::FUSE_MAX_PAGES)
    .union(InitFlags::FUSE_HAS_RESEND);

/// The result of the handshake. It holds for the life of the mount, across take-overs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Protocol {
    /// The major and minor version of the kernel's ABI.
    abi: (u32, u32),
    /// The bits of the [`InitFlags`] that both sides have agreed on.
    flags: u64,
}

impl Protocol {
    /// Prepares the reply to INIT.
    pub(super) fn negotiate(config: &mut KernelConfig) -> Protocol {
        let offered = config.capabilities();
        let flags = offered & (OPTIONAL | WANTED.into_iter().collect());
        // The defaults of `fuser` change between its releases. One of them, FUSE_ASYNC_DIO, would
        // reorder the parts of a large write.
        config.remove_capabilities(InitFlags::all());
        // `fuser` supports all of these flags, and the kernel has offered them.
        let _ = config.add_capabilities(flags);
        // Any lower limit of the kernel is acceptable.
        let _ = config.set_max_write(WRITE_LENGTH_MAX);
        // Each `RELEASE` that waits out an outage counts as a background request. At the limit, the
        // kernel blocks the page faults of exec(2) and mmap(2), even if memory could serve them.
        let _ = config.set_max_background(u16::MAX);
        let Version(major, minor) = config.kernel_abi();
        Protocol { abi: (major, minor), flags: flags.bits() }
    }

    /// Logs the wanted capabilities that the kernel lacks. A successor does not repeat that.
    pub(super) fn warn_of_missing(self) {
        for capability in WANTED.into_iter().filter(|wanted| self.flags & wanted.bits() == 0) {
            tracing::warn!(?capability, "not supported by the kernel's FUSE");
        }
    }

    /// Returns an INIT request that offers only what was negotiated. With any other capability,
    /// `fuser` could expect requests in a layout that the kernel does not send.
    pub(super) fn synthetic_init(self) -> Vec<u8> {
        const FUSE_INIT: u32 = 26;
        const READ_AHEAD: u32 = 1 << 17;
        const WORDS: usize = 26;
        let Protocol { abi: (major, minor), flags } = self;
        // FUSE_INIT_EXT announces the upper half of the flags.
        let flags = flags | InitFlags::FUSE_INIT_EXT.bits();
        let mut words = [0; WORDS];
        // `fuse_in_header`, with its length, opcode and ID.
        words[..3].copy_from_slice(&[4 * WORDS as u32, FUSE_INIT, 1]);
        // `fuse_init_in`.
        let init = [major, minor, READ_AHEAD, flags as u32, (flags >> 32) as u32];
        words[10..15].copy_from_slice(&init);
        words.into_iter().flat_map(u32::to_ne_bytes).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::sync::mpsc::{Sender, channel};

    use fuser::{Config, Request, Session, SessionACL};

    use super::*;

    struct Negotiator(Sender<Protocol>);

    impl fuser::Filesystem for Negotiator {
        fn init(&mut self, _: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
            self.0.send(Protocol::negotiate(config)).unwrap();
            Ok(())
        }
    }

    /// Returns the result of a handshake, and the flags in the reply to the kernel.
    fn handshake(offer: Protocol) -> (Protocol, InitFlags) {
        let (kernel, device) = UnixDatagram::pair().unwrap();
        kernel.send(&offer.synthetic_init()).unwrap();
        let (sender, result) = channel();
        Session::from_fd(Negotiator(sender), device.into(), SessionACL::All, Config::default())
            .unwrap();
        let mut reply = [0; 128];
        kernel.recv(&mut reply).unwrap();
        let word = |at: usize| u64::from(u32::from_ne_bytes(reply[at..at + 4].try_into().unwrap()));
        let flags = InitFlags::from_bits_retain(word(28) | word(48) << 32);
        (result.recv().unwrap(), flags - InitFlags::FUSE_INIT_EXT)
    }

    #[test]
    fn a_successor_negotiates_the_same_as_the_first_process() {
        let wanted = OPTIONAL | WANTED.into_iter().collect();
        for (minor, offered) in [(32, (1 << 26) - 1), (45, u64::MAX)] {
            let (first, replied) = handshake(Protocol { abi: (7, minor), flags: offered });
            assert_eq!(first, Protocol { abi: (7, minor), flags: wanted.bits() & offered });
            assert_eq!(replied.bits(), first.flags);
            assert_eq!(handshake(first), (first, replied));
        }
    }
}
