//! A link with a rate, a delay and a router's queue: a relay of packets between two TUN devices. TCP
//! runs across it, so its buffers, losses and retransmissions are real. It needs no `netem`.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, poll};
use parking_lot::Mutex;

/// How long a packet may wait for the link. The router drops those that would wait longer.
const QUEUE: Duration = Duration::from_millis(100);

/// The longest time between two looks at whether the link still exists.
const LOOK: Duration = Duration::from_millis(50);

/// The properties of each direction.
#[derive(Clone, Copy, Debug)]
struct Shape {
    bits_per_second: f64,
    delay: Duration,
}

/// A link, which is fast until it is [narrowed](NarrowLink::narrow), and ends when it is dropped.
#[derive(Debug)]
pub struct NarrowLink(Arc<Mutex<Shape>>);

impl NarrowLink {
    /// Relays packets between two devices of [`open_device`].
    pub(crate) fn between(one: File, other: File) -> NarrowLink {
        let shape = Shape { bits_per_second: f64::INFINITY, delay: Duration::ZERO };
        let (shape, one, other) = (Arc::new(Mutex::new(shape)), Arc::new(one), Arc::new(other));
        for (from, to) in [(one.clone(), other.clone()), (other, one)] {
            let shape = Arc::downgrade(&shape);
            std::thread::spawn(move || relay(&from, &to, &shape));
        }
        NarrowLink(shape)
    }

    /// Sets the rate of each direction, and the time of a round trip.
    pub fn narrow(&self, megabits_per_second: f64, round_trip: Duration) {
        *self.0.lock() =
            Shape { bits_per_second: megabits_per_second * 1e6, delay: round_trip / 2 };
    }
}

/// Creates a TUN device in the network namespace of the calling thread.
pub(crate) fn open_device(name: &str) -> File {
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
    let device = options.open("/dev/net/tun").expect("/dev/net/tun");
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (place, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *place = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`.
    let result = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    assert_eq!(result, 0, "TUNSETIFF: {}", std::io::Error::last_os_error());
    device
}

#[allow(clippy::disallowed_methods, reason = "a link takes real time")]
fn relay(mut from: &File, mut to: &File, shape: &Weak<Mutex<Shape>>) {
    let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let (mut free_at, mut buffer) = (Instant::now(), [0; 2048]);
    while let Some(Shape { bits_per_second, delay }) = shape.upgrade().map(|it| *it.lock()) {
        let now = Instant::now();
        while let Ok(length) = from.read(&mut buffer) {
            if free_at < now + QUEUE {
                let time = Duration::from_secs_f64(8.0 * length as f64 / bits_per_second);
                free_at = free_at.max(now) + time;
                in_flight.push_back((free_at + delay, buffer[..length].to_vec()));
            }
        }
        while let Some((_, packet)) = in_flight.pop_front_if(|(arrival, _)| *arrival <= now) {
            // A device that is down loses it.
            let _ = to.write(&packet);
        }
        let wait = in_flight.front().map_or(LOOK, |(arrival, _)| LOOK.min(*arrival - now));
        let readable = PollFd::new(from.as_fd(), PollFlags::POLLIN);
        // The next round follows in any case.
        let _ = poll(&mut [readable], wait.as_millis() as u16 + 1);
    }
}
