//! A TCP proxy that can delay data, stop forwarding, or close connections. It can also simulate an
//! older server.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use znodefs::OpCode;
use znodefs::wire::filter;

use crate::Deadline;

/// The maximum time between two checks of the flags.
const READ_TIMEOUT: Duration = Duration::from_millis(20);

/// How many reads may wait for their delay at once.
const PIECES_IN_FLIGHT_MAX: usize = 1024;

/// Forwards connections to servers.
pub struct Proxy {
    address: String,
    flags: Arc<Flags>,
}

#[derive(Default)]
struct Flags {
    /// Connections stay open, but nothing is forwarded.
    is_silent: AtomicBool,
    /// A connection is silent once this number has changed.
    freezes: AtomicUsize,
    /// All connections are closed, including new ones.
    is_cut: AtomicBool,
    /// The same, but the proxy keeps the session alive.
    is_severed: AtomicBool,
    severance: Mutex<Option<Severance>>,
    is_over: AtomicBool,
    /// The delay in each direction in microseconds.
    delay_us: AtomicU64,
    on_add_watch: OnAddWatch,
    add_watches: AtomicUsize,
    multis: AtomicUsize,
    has_answered: AtomicBool,
    allows_filters: AtomicBool,
    /// Counts down to the ping that ends its session.
    pings_left: AtomicUsize,
    /// The depth of the deepest data that has reached a server, and a client.
    asked: AtomicU64,
    answered: AtomicU64,
}

/// Where an outage begins that spares the session.
#[derive(Clone, Copy)]
pub enum Severance {
    /// At the next request, which may be a ping.
    Now,
    /// The next multi that contains this text does not reach the server.
    BeforeMulti(&'static str),
    /// The server gets that multi, and its reply is lost.
    AfterMulti(&'static str),
    /// Another client creates this path just before a multi that contains it. The outage begins at the
    /// request after that multi.
    AfterLostRace(&'static str),
}

impl Severance {
    fn is_due(self, frame: &[u8], is_multi: bool) -> bool {
        use Severance::{AfterLostRace, AfterMulti, BeforeMulti};
        let (BeforeMulti(text) | AfterMulti(text) | AfterLostRace(text)) = self else {
            return true;
        };
        is_multi && frame.windows(text.len()).any(|bytes| bytes == text.as_bytes())
    }
}

/// Data on its way.
struct Piece {
    arrival: Deadline,
    /// See [`Proxy::round_trips`].
    depth: u64,
    bytes: Vec<u8>,
}

/// How to handle requests for persistent watches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum OnAddWatch {
    #[default]
    Pass,
    /// Reply like a server before ZooKeeper 3.6.
    Refuse,
    /// Close the connection of the first one.
    CutOnce,
    /// Pass them, and let servers not recognize the requests of filtered watches.
    Unfilter,
    /// Pass them, and close the connection that has sent the multi with this number.
    CutAfterMulti(usize),
    /// Pass them, and look for the ping that ends its session.
    CountPings,
    /// Pass them, and look for the request of a [`Severance`].
    Sever,
}

impl Proxy {
    /// Listens on a new port for `HOST:PORT`, or for a comma-separated list of servers in turn.
    pub fn of(servers: &str) -> Proxy {
        Proxy::with(servers, OnAddWatch::Pass)
    }

    /// Listens on a new port of the server's own address, for which its certificate is valid.
    pub fn beside(server: &str) -> Proxy {
        let (host, _) = server.rsplit_once(':').expect("HOST:PORT");
        Proxy::on(host, server, OnAddWatch::Pass)
    }

    /// Simulates servers without persistent watches.
    pub fn of_older(servers: &str) -> Proxy {
        Proxy::with(servers, OnAddWatch::Refuse)
    }

    /// Closes the first connection that requests a persistent watch, before a server receives the
    /// request.
    pub fn cutting_the_first_watch(servers: &str) -> Proxy {
        Proxy::with(servers, OnAddWatch::CutOnce)
    }

    /// Closes the connection once, between the `number`th multi and its reply.
    pub fn cutting_after_multi(servers: &str, number: usize) -> Proxy {
        Proxy::with(servers, OnAddWatch::CutAfterMulti(number))
    }

    /// Returns the number of multis that such a proxy has forwarded.
    pub fn multis(&self) -> usize {
        self.flags.multis.load(Ordering::Relaxed)
    }

    /// Simulates servers without filtered watches, until [`Proxy::allow_filters`].
    pub fn without_filters(servers: &str) -> Proxy {
        Proxy::with(servers, OnAddWatch::Unfilter)
    }

    /// Decides whether the next connection of a proxy [without filters](Proxy::without_filters)
    /// may have one.
    pub fn allow_filters(&self, allows: bool) {
        self.flags.allows_filters.store(allows, Ordering::Relaxed);
    }

    /// Forwards everything, until [`Proxy::end_session_at_ping`].
    pub fn counting_pings(servers: &str) -> Proxy {
        Proxy::with(servers, OnAddWatch::CountPings)
    }

    /// Makes such a proxy close the session instead of forwarding the `number`th ping from now. As
    /// in an expiry on an open connection, the client first gets the events of the deletions.
    pub fn end_session_at_ping(&self, number: usize) {
        self.flags.pings_left.store(number, Ordering::Relaxed);
    }

    /// Forwards everything, until [`Proxy::sever`].
    pub fn severable(servers: &str) -> Proxy {
        Proxy::with(servers, OnAddWatch::Sever)
    }

    /// Makes such a proxy cut its client off until [`Proxy::mend`], and ping the server in its
    /// place. So the session survives however long that takes, as it does while no leader runs.
    pub fn sever(&self, severance: Severance) {
        *self.flags.severance.lock().expect("no panic") = Some(severance);
    }

    /// Returns whether the outage of [`Proxy::sever`] has begun.
    pub fn is_severed(&self) -> bool {
        self.flags.is_severed.load(Ordering::Relaxed)
    }

    fn with(servers: &str, on_add_watch: OnAddWatch) -> Proxy {
        Proxy::on("127.0.0.1", servers, on_add_watch)
    }

    fn on(host: &str, servers: &str, on_add_watch: OnAddWatch) -> Proxy {
        let listener = TcpListener::bind((host, 0)).expect("a port of loopback");
        let address = listener.local_addr().expect("the port just bound").to_string();
        let flags = Arc::new(Flags { on_add_watch, ..Flags::default() });
        let of_thread = flags.clone();
        let mut servers: VecDeque<String> = servers.split(',').map(str::to_string).collect();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if of_thread.is_over.load(Ordering::Relaxed) {
                    return;
                }
                if of_thread.is_cut.load(Ordering::Relaxed)
                    || of_thread.is_severed.load(Ordering::Relaxed)
                {
                    continue;
                }
                // Skip servers that are down.
                for _ in 0..servers.len() {
                    servers.rotate_left(1);
                    if let Ok(server) = TcpStream::connect(&servers[0]) {
                        if of_thread.on_add_watch == OnAddWatch::Pass {
                            forward(&client, &server, &of_thread, false);
                        } else {
                            forward_requests(&client, &server, &of_thread);
                        }
                        forward(&server, &client, &of_thread, true);
                        break;
                    }
                }
            }
        });
        Proxy { address, flags }
    }

    /// Stops reading the present connections, like a frozen member behind a load balancer. The kernel
    /// still takes bytes until its buffer is full, and new connections work.
    pub fn freeze(&self) {
        self.flags.freezes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns `HOST:PORT` for clients.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Increases the round-trip time.
    pub fn delay(&self, round_trip: Duration) {
        let each_way = round_trip.as_micros() as u64 / 2;
        self.flags.delay_us.store(each_way, Ordering::Relaxed);
    }

    /// Returns the number of serial round trips so far. A request is one deeper than the deepest
    /// reply that the client had received when it sent it. Bytes are enough to tell, so it works
    /// with TLS; pings count too.
    pub fn round_trips(&self) -> u64 {
        self.flags.answered.load(Ordering::Relaxed)
    }

    /// Stops forwarding without closing connections.
    pub fn fall_silent(&self) {
        self.flags.is_silent.store(true, Ordering::Relaxed);
    }

    /// Returns how many requests for persistent watches were not forwarded.
    pub fn add_watches(&self) -> usize {
        self.flags.add_watches.load(Ordering::Relaxed)
    }

    /// Returns whether a server has answered a client, which then has its session.
    pub fn has_answered(&self) -> bool {
        self.flags.has_answered.load(Ordering::Relaxed)
    }

    /// Closes all connections, and new ones immediately.
    pub fn cut(&self) {
        self.flags.is_cut.store(true, Ordering::Relaxed);
    }

    /// Accepts connections again.
    pub fn mend(&self) {
        self.flags.is_cut.store(false, Ordering::Relaxed);
        self.flags.is_severed.store(false, Ordering::Relaxed);
    }

    /// Forwards delayed and new data.
    pub fn speak(&self) {
        self.flags.is_silent.store(false, Ordering::Relaxed);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.flags.is_over.store(true, Ordering::Relaxed);
        // Wakes the listening thread.
        let _ = TcpStream::connect(&self.address);
    }
}

/// Forwards one direction on separate threads. A delay does not hold up the data that follows.
fn forward(from: &TcpStream, to: &TcpStream, flags: &Arc<Flags>, is_from_server: bool) {
    let clone = |stream: &TcpStream| stream.try_clone().expect("a second descriptor of a socket");
    let (sender, in_flight) = sync_channel(PIECES_IN_FLIGHT_MAX);
    deliver(in_flight, [from, to].map(clone), flags.clone(), is_from_server);
    let mut from = clone(from);
    let flags = flags.clone();
    from.set_read_timeout(Some(READ_TIMEOUT)).expect("a timeout that is not zero");
    let freezes = flags.freezes.load(Ordering::Relaxed);
    std::thread::spawn(move || {
        let mut buffer = [0; 64 * 1024];
        while !flags.is_over.load(Ordering::Relaxed) && !flags.is_cut.load(Ordering::Relaxed) {
            let is_frozen = flags.freezes.load(Ordering::Relaxed) != freezes;
            if is_frozen || flags.is_silent.load(Ordering::Relaxed) {
                std::thread::sleep(READ_TIMEOUT);
                continue;
            }
            match from.read(&mut buffer) {
                Ok(0) => break,
                // The cut came while this thread waited.
                Ok(_) if flags.is_cut.load(Ordering::Relaxed) => break,
                Ok(_) if flags.is_severed.load(Ordering::Relaxed) => {}
                Ok(length) => {
                    let delay = flags.delay_us.load(Ordering::Relaxed);
                    let arrival = Deadline::after(Duration::from_micros(delay));
                    let depth = if is_from_server {
                        flags.asked.load(Ordering::Relaxed)
                    } else {
                        flags.answered.load(Ordering::Relaxed) + 1
                    };
                    if sender
                        .send(Piece { arrival, depth, bytes: buffer[..length].to_vec() })
                        .is_err()
                    {
                        break;
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => break,
            }
        }
    });
}

/// Writes each piece at its time, and closes both connections after the last one.
fn deliver(
    in_flight: Receiver<Piece>,
    [from, mut to]: [TcpStream; 2],
    flags: Arc<Flags>,
    is_from_server: bool,
) {
    // Fails only for a connection that has ended.
    let _ = to.set_nodelay(true);
    std::thread::spawn(move || {
        for Piece { arrival, depth, bytes } in in_flight {
            std::thread::sleep(arrival.remaining());
            while flags.is_silent.load(Ordering::Relaxed) {
                std::thread::sleep(READ_TIMEOUT);
            }
            let deepest = if is_from_server { &flags.answered } else { &flags.asked };
            deepest.fetch_max(depth, Ordering::Relaxed);
            // The server's half of a severed connection stays open.
            if to.write_all(&bytes).is_err() && flags.on_add_watch != OnAddWatch::Sever {
                break;
            }
            flags.has_answered.fetch_or(is_from_server, Ordering::Relaxed);
        }
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// Forwards a client's frames on a separate thread, except requests for persistent watches.
fn forward_requests(client: &TcpStream, server: &TcpStream, flags: &Arc<Flags>) {
    let clone = |stream: &TcpStream| stream.try_clone().expect("a second descriptor of a socket");
    let (mut client, mut server, flags) = (clone(client), clone(server), flags.clone());
    std::thread::spawn(move || {
        // The connect request has no header.
        let mut is_greeting = true;
        let hides_filter = flags.on_add_watch == OnAddWatch::Unfilter
            && !flags.allows_filters.load(Ordering::Relaxed);
        while let Ok(mut frame) = read_frame(&mut client) {
            let is_filter = |bytes: &[u8]| hides_filter && bytes == filter::PATH.as_bytes();
            while let Some(start) = frame.windows(filter::PATH.len()).position(is_filter) {
                frame[start + 1] = b'Z';
            }
            let is = |op_code| !is_greeting && frame.get(8..12) == Some(&encode(op_code));
            let [is_add_watch, is_multi, is_ping] =
                [OpCode::AddWatch, OpCode::Multi, OpCode::Ping].map(is);
            let is_due =
                |severance: &mut Severance| !is_greeting && severance.is_due(&frame, is_multi);
            let severance = flags.severance.lock().expect("no panic").take_if(is_due);
            if let Some(Severance::AfterLostRace(path)) = severance {
                let address = server.peer_addr().expect("a connection").to_string();
                crate::WireClient::connect(&address).create(path, None);
                *flags.severance.lock().expect("no panic") = Some(Severance::Now);
            } else if let Some(severance) = severance {
                flags.is_severed.store(true, Ordering::Relaxed);
                let _ = client.shutdown(Shutdown::Both);
                if matches!(severance, Severance::AfterMulti(_)) {
                    let _ = server.write_all(&frame);
                }
                keep_session(&mut server, &flags);
                break;
            }
            is_greeting = false;
            if is_ping && count_down(&flags.pings_left) {
                // The client does not know this xid, so it drops the connection at the reply.
                frame[4..8].copy_from_slice(&i32::MAX.to_be_bytes());
                frame[8..12].copy_from_slice(&encode(OpCode::CloseSession));
            }
            let is_first = is_add_watch && flags.add_watches.fetch_add(1, Ordering::Relaxed) == 0;
            let result = match flags.on_add_watch {
                OnAddWatch::Refuse if is_add_watch => client.write_all(&refusal(&frame)),
                OnAddWatch::CutOnce if is_first => break,
                _ => server.write_all(&frame),
            };
            let number = is_multi.then(|| flags.multis.fetch_add(1, Ordering::Relaxed) + 1);
            let is_last = number.map(OnAddWatch::CutAfterMulti) == Some(flags.on_add_watch);
            if is_last || result.is_err() || flags.is_cut.load(Ordering::Relaxed) {
                break;
            }
        }
        let _ = client.shutdown(Shutdown::Both);
        let _ = server.shutdown(Shutdown::Both);
    });
}

/// Pings a server until it closes the connection, as it does when the client is back.
fn keep_session(server: &mut TcpStream, flags: &Flags) {
    const PING_XID: i32 = -2;
    let ping = [8_i32.to_be_bytes(), PING_XID.to_be_bytes(), encode(OpCode::Ping)].concat();
    while !flags.is_over.load(Ordering::Relaxed) && server.write_all(&ping).is_ok() {
        std::thread::sleep(5 * READ_TIMEOUT);
    }
}

/// Decrements a counter unless it is zero, and returns whether that has made it zero.
fn count_down(counter: &AtomicUsize) -> bool {
    counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)) == Ok(1)
}

fn encode(op_code: OpCode) -> [u8; 4] {
    (op_code as i32).to_be_bytes()
}

const UNIMPLEMENTED: i32 = -6;

/// Reads a frame, including its length.
fn read_frame(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut frame = vec![0; 4];
    stream.read_exact(&mut frame)?;
    let length = u32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]) as usize;
    frame.resize(4 + length, 0);
    stream.read_exact(&mut frame[4..])?;
    Ok(frame)
}

/// Returns the reply to an unknown request. No other request may be pending.
fn refusal(request: &[u8]) -> Vec<u8> {
    let mut reply = 16_u32.to_be_bytes().to_vec();
    reply.extend_from_slice(&request[4..8]);
    reply.extend_from_slice(&0_i64.to_be_bytes());
    reply.extend_from_slice(&UNIMPLEMENTED.to_be_bytes());
    reply
}
