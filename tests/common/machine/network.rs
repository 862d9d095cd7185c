//! A test network: each replica, and the clients, have their own network namespace. A router in
//! another one connects them and can drop packets. The host's network is not affected, and
//! everything is removed at the end even if the test is killed.
//!
//! Requires root and iproute2.

use std::fs::File;
use std::io::Error;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::narrow_link::{NarrowLink, open_device};
use crate::reaper::Reaper;

/// The node of the clients.
pub const CLIENTS: u8 = 200;

/// The number of networks created by this process.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// Network namespaces connected by a router.
#[derive(Debug)]
pub struct Network {
    prefix: String,
    nodes: Vec<u8>,
    _reaper: Reaper,
}

impl Network {
    /// Creates a node for each ID and one for clients, all connected.
    pub fn new(ids: &[u8]) -> Network {
        Network::with_links(ids, Network::add_veth)
    }

    /// Like [`Network::new`], with one node behind a link that can be made slow.
    pub fn with_narrow_link(ids: &[u8], behind: u8) -> (Network, NarrowLink) {
        let mut link = None;
        let network = Network::with_links(ids, |network, node| {
            if node != behind {
                return network.add_veth(node);
            }
            let near = network.inside("router", || open_device(&format!("to{node}")));
            link = Some(NarrowLink::between(near, network.on(node, || open_device("eth0"))));
        });
        (network, link.expect("a node of the network"))
    }

    fn add_veth(&self, node: u8) {
        let (router, name) = (self.name("router"), self.name(&node.to_string()));
        ip(&format!("-n {router} link add to{node} type veth peer name eth0 netns {name}"));
    }

    /// `add_link` creates the devices between the router and a node.
    fn with_links(ids: &[u8], mut add_link: impl FnMut(&Network, u8)) -> Network {
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("znodefs-{}-{number}", std::process::id());
        let nodes: Vec<u8> = ids.iter().copied().chain([CLIENTS]).collect();
        let reaper = Reaper::of_network(&prefix);
        let network = Network { prefix, nodes, _reaper: reaper };
        let router = network.name("router");
        ip(&format!("netns add {router}"));
        for node in &network.nodes {
            let name = network.name(&node.to_string());
            ip(&format!("netns add {name}"));
            add_link(&network, *node);
            ip(&format!("-n {router} addr add 10.77.{node}.1/30 dev to{node}"));
            ip(&format!("-n {router} link set to{node} up"));
            ip(&format!("-n {name} addr add {}/30 dev eth0", network.address(*node)));
            ip(&format!("-n {name} link set eth0 up"));
            ip(&format!("-n {name} link set lo up"));
            ip(&format!("-n {name} route add default via 10.77.{node}.1"));
        }
        let mut forward = Command::new("sh");
        forward.args(["-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]);
        network.put_into("router", &mut forward);
        assert!(forward.status().expect("a shell").success(), "the router forwards");
        network
    }

    fn name(&self, node: &str) -> String {
        format!("{}-{node}", self.prefix)
    }

    /// Returns a node's address.
    pub fn address(&self, node: u8) -> String {
        format!("10.77.{node}.2")
    }

    /// Gives a node another address with the length of its prefix, such as `2001:db8:1::7/64`, from
    /// which it then connects. All its packets still pass the router.
    pub fn add_address(&self, node: u8, prefixed: &str) {
        let (router, name) = (self.name("router"), self.name(&node.to_string()));
        let address = prefixed.split('/').next().expect("an address");
        let (mut near, mut far, mut flags) =
            (self.address(node), format!("10.77.{node}.1"), "noprefixroute");
        if address.contains(':') {
            (near, far, flags) = ("fe80::2".into(), "fe80::1".into(), "noprefixroute nodad");
            ip(&format!("-n {router} addr replace {far}/64 dev to{node} nodad"));
            ip(&format!("-n {name} addr replace {near}/64 dev eth0 nodad"));
            let forwarding = "/proc/sys/net/ipv6/conf/all/forwarding";
            self.inside("router", || std::fs::write(forwarding, "1")).expect("a router");
        }
        ip(&format!("-n {name} addr add {prefixed} dev eth0 {flags}"));
        ip(&format!("-n {name} route replace default via {far} dev eth0 src {address}"));
        ip(&format!("-n {router} route add {address} via {near} dev to{node}"));
    }

    fn namespace(&self, node: &str) -> File {
        let path = format!("/run/netns/{}", self.name(node));
        File::open(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Makes a command run in a node.
    pub fn put(&self, node: u8, command: &mut Command) {
        self.put_into(&node.to_string(), command);
    }

    fn put_into(&self, node: &str, command: &mut Command) {
        let namespace = self.namespace(node);
        // SAFETY: only setns, which is async-signal-safe, is called between fork and exec.
        unsafe {
            command.pre_exec(move || enter(&namespace));
        }
    }

    /// Moves the calling thread, and threads that it starts later, to the node of the clients.
    pub fn become_client(&self) {
        enter(&self.namespace(&CLIENTS.to_string())).expect("the namespace just made");
    }

    /// Runs `work` in a node. Sockets, threads and processes that it creates stay there.
    pub fn on<T>(&self, node: u8, work: impl FnOnce() -> T) -> T {
        self.inside(&node.to_string(), work)
    }

    fn inside<T>(&self, node: &str, work: impl FnOnce() -> T) -> T {
        let own = File::open("/proc/thread-self/ns/net").expect("the thread's namespace");
        enter(&self.namespace(node)).expect("the namespace just made");
        let result = work();
        enter(&own).expect("the thread's namespace");
        result
    }

    /// Drops packets from one node to another.
    pub fn cut(&self, from: u8, to: u8) {
        let rule = self.rule(from, to);
        // Keeps a single rule, which `mend` removes.
        self.mend(from, to);
        ip(&format!("-n {} rule add {rule} blackhole", self.name("router")));
    }

    /// Stops dropping packets.
    pub fn mend(&self, from: u8, to: u8) {
        let rule = self.rule(from, to);
        // The rule may not exist.
        let _ = try_ip(&format!("-n {} rule del {rule} blackhole", self.name("router")));
    }

    /// Drops packets to one TCP port of a node, or stops dropping them.
    pub fn filter_port(&self, node: u8, port: u16, drops: bool) {
        let (router, change) = (self.name("router"), if drops { "add" } else { "del" });
        let rule = format!("priority 900 to {} ipproto tcp dport {port}", self.address(node));
        ip(&format!("-n {router} rule {change} {rule} blackhole"));
    }

    fn rule(&self, from: u8, to: u8) -> String {
        let priority = 1000 + u32::from(from) * 256 + u32::from(to);
        format!("priority {priority} from {} to {}", self.address(from), self.address(to))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for node in self.nodes.iter().map(u8::to_string).chain(["router".to_string()]) {
            let _ = try_ip(&format!("netns del {}", self.name(&node)));
        }
    }
}

/// Moves the calling thread to a network namespace.
fn enter(namespace: &File) -> std::io::Result<()> {
    // SAFETY: setns takes an open descriptor and accesses no memory.
    match unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } {
        0 => Ok(()),
        _ => Err(Error::last_os_error()),
    }
}

fn try_ip(arguments: &str) -> Result<(), String> {
    let ran = Command::new("ip").args(arguments.split(' ')).output();
    let ran = ran.map_err(|error| format!("ip (of iproute2) cannot be started: {error}"))?;
    if ran.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&ran.stderr).into_owned())
    }
}

/// # Panics
/// If it fails.
#[track_caller]
fn ip(arguments: &str) {
    if let Err(error) = try_ip(arguments) {
        panic!("ip {arguments}: {error}");
    }
}
