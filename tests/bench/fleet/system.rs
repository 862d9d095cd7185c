//! Three servers of one kind, with the tree of a fleet and their counters.

use std::time::Duration;

use anyhow::{Result, bail};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::replicas::{Replicas, ZooKeeperEnsemble};
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::zookeeper::Java;
use znodefs_tests::{Ensemble, WireClient};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Znoded,
    ZooKeeper,
}

impl Kind {
    pub fn parse(name: &str) -> Result<Kind> {
        match name {
            "znoded" => Ok(Kind::Znoded),
            "zookeeper" => Ok(Kind::ZooKeeper),
            _ => bail!("invalid system '{name}': expected znoded or zookeeper"),
        }
    }

    pub fn name(self) -> &'static str {
        if self == Kind::Znoded { "znoded" } else { "ZooKeeper" }
    }
}

pub struct System {
    pub servers: Box<dyn Replicas>,
    pub addresses: Vec<String>,
}

impl System {
    pub fn start(kind: Kind) -> System {
        // All clients have one address. The last key has its default, which the harness turns off.
        let settings = "maxClientCnxns=0\nmaxSessionsPerAddress=0\nquorum.peerTimeout=1000\n";
        let servers: Box<dyn Replicas> = match kind {
            Kind::Znoded => Box::new(Ensemble::start_with(3, 0, settings)),
            Kind::ZooKeeper => {
                let java = Java { options: vec!["-Xmx1g".into()], ..Java::default() };
                Box::new(ZooKeeperEnsemble::start_with("maxClientCnxns=0\n", java))
            }
        };
        let addresses = servers.connect_string().split(',').map(str::to_string).collect();
        System { servers, addresses }
    }

    /// Creates `etc/app`, `lock`, `private`, and for each host `hosts/N/status` and `members/N`.
    pub fn create_tree(&self, hosts: usize) {
        let mut client = WireClient::connect(&self.addresses[0]);
        let directories =
            ["/etc", "/hosts", "/members", "/private"].map(|path| (path.into(), false));
        let files = ["/etc/app", "/lock"].map(|path| (path.into(), true));
        let of_hosts = (0..hosts).flat_map(|host| {
            let status = format!("/hosts/{host}/status");
            [(format!("/hosts/{host}"), false), (status, true), (format!("/members/{host}"), true)]
        });
        let znodes: Vec<(String, bool)> =
            directories.into_iter().chain(files).chain(of_hosts).collect();
        for batch in znodes.chunks(500) {
            let creations = batch.iter().map(|(path, is_file)| {
                let data = is_file.then(|| "0\n".into());
                let mode = CreateMode::Persistent;
                Request::Create(CreateRequest::new(path, data, Acl::open(), mode, 0))
            });
            client.multi(creations.collect());
        }
    }

    /// Returns the number of events so far: every other packet answers a request.
    pub fn events(&self) -> i64 {
        let of = |address: &String| {
            let text = four_letter_word_to(address, "mntr").unwrap_or_default();
            let value = |key| {
                let number = text.lines().find_map(|line| line.strip_prefix(key));
                number.and_then(|number| number.trim().parse::<i64>().ok()).unwrap_or_default()
            };
            value("zk_packets_sent\t") - value("zk_packets_received\t")
        };
        self.addresses.iter().map(of).sum()
    }

    /// Returns the processor time of these servers.
    pub fn cpu(&mut self, ids: &[u8]) -> Result<Duration> {
        ids.iter().map(|id| Ok(self.servers.process(*id).cpu_time()?)).sum()
    }
}
