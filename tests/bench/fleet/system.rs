//! Three servers of one kind, with the tree of a fleet and their counters.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use znodefs::acl::digest_id;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::replicas::{Replicas, ZooKeeperEnsemble};
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::zookeeper::Java;
use znodefs_tests::{Ensemble, WireClient, binary};

use crate::tls::Certificates;

const SUPERUSER: &str = "super:secret";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub is_znoded: bool,
    has_tls: bool,
}

impl Kind {
    pub fn parse(name: &str) -> Result<Kind> {
        let server = name.strip_suffix("-tls").unwrap_or(name);
        if !["znoded", "zookeeper"].contains(&server) {
            bail!("invalid system '{name}': expected znoded or zookeeper, with or without -tls");
        }
        Ok(Kind { is_znoded: server == "znoded", has_tls: server != name })
    }

    pub fn name(self) -> String {
        let server = if self.is_znoded { "znoded" } else { "ZooKeeper" };
        format!("{server}{}", if self.has_tls { " with TLS" } else { "" })
    }
}

pub struct System {
    pub kind: Kind,
    pub servers: Box<dyn Replicas>,
    pub addresses: Vec<String>,
    pub tls: Option<Certificates>,
}

impl System {
    pub fn start(kind: Kind) -> Result<System> {
        let tls = kind.has_tls.then(Certificates::create).transpose()?;
        // All clients have one address.
        let mut settings = String::from("maxClientCnxns=0\n");
        let servers: Box<dyn Replicas> = if kind.is_znoded {
            // The timeout has its default, which the harness turns off.
            settings += "maxSessionsPerAddress=0\nquorum.peerTimeout=1000\n";
            settings += &format!("superDigest={}\n", digest_id(SUPERUSER));
            settings.extend(tls.iter().map(Certificates::settings));
            Box::new(Ensemble::start_with(3, 0, &settings))
        } else {
            let mut java = Java { options: vec!["-Xmx1g".into()], ..Java::default() };
            settings.extend(tls.iter().map(|tls| tls.zookeeper_settings(&mut java)));
            Box::new(ZooKeeperEnsemble::start_with(&settings, java))
        };
        let addresses = servers.connect_string().split(',').map(str::to_string).collect();
        Ok(System { kind, servers, addresses, tls })
    }

    /// Makes another replica the leader.
    pub fn transfer_leader(&self, through: &str) -> Result<()> {
        let mut znode = Command::new(binary("znode"));
        znode.args(["-s", through, "--auth", &format!("digest:{SUPERUSER}")]);
        let ran = znode.args(["ensemble", "transfer-leader"]).output()?;
        ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        Ok(())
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
