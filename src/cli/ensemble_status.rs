//! Queries the state of every server of an ensemble with four-letter words, which work without a
//! quorum. If the leader is unreachable, its followers identify it.

pub mod addresses;
pub mod census;
mod connections;
pub mod hosts;
mod members;
#[cfg(any(feature = "top", feature = "web"))]
pub mod rates;
mod warnings;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use znodefs_client::tls::ClientTls;
use znodefs_client::{answer, format_address};
use znodefs_wire::Zxid;
use znodefs_wire::membership::ServerId;

use super::connector::{Connector, four_letter_word};

pub use members::{read as read_members, server_id};

/// The key of a server's ID in `mntr`.
const SERVER_ID: &str = "zk_server_id";

/// The servers of an ensemble, by address.
#[derive(Clone, Debug, Default)]
pub struct EnsembleStatus {
    pub servers: BTreeMap<String, ServerStatus>,
    /// Why the list of members could not be read although a server serves.
    pub unknown_members: Option<String>,
    /// The number of members that vote; 0 if the members are unknown.
    pub voters: usize,
}

#[derive(Clone, Debug, Default)]
pub struct ServerStatus {
    /// The fields of `srvr` and `mntr`.
    pub values: HashMap<String, String>,
    /// Why the server is not serving or not reachable.
    pub trouble: Option<String>,
    /// The server has answered that it is not serving.
    pub is_waiting: bool,
    /// Time until the answer to `srvr`, including the connection.
    pub answered_after: Duration,
    /// The member could not be asked, and is listed as `server.N`.
    pub lacks_address: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderAddress<'a> {
    At(&'a str),
    /// A server follows a leader whose address is unknown.
    Unknown,
    None,
}

impl ServerStatus {
    pub fn get(&self, key: &str) -> &str {
        self.values.get(key).map_or("-", String::as_str)
    }

    pub fn id(&self) -> Option<ServerId> {
        self.values.get(SERVER_ID)?.parse().ok()
    }

    pub fn role(&self) -> &str {
        self.get("Mode")
    }

    /// Returns whether it does not answer, as opposed to a server that waits for a quorum.
    pub fn is_missing(&self) -> bool {
        self.trouble.is_some() && !self.is_waiting
    }

    /// Returns the release of `znoded` or of Apache ZooKeeper.
    pub fn version(&self) -> Option<&str> {
        let version = self.values.get("Zookeeper version")?.split([',', ' ']).next()?;
        version.split_once("-znodefs-").map(|(_, own)| own).or(version.split('-').next())
    }

    pub fn zxid(&self) -> Option<Zxid> {
        self.zxid_in("Zxid")
    }

    fn zxid_in(&self, key: &str) -> Option<Zxid> {
        let digits = self.values.get(key)?.strip_prefix("0x")?;
        i64::from_str_radix(digits, 16).ok().map(Zxid)
    }
}

impl EnsembleStatus {
    /// Queries the given servers and, if one of them is serving, all members of its configuration.
    pub async fn query(connector: &Connector<'_>) -> EnsembleStatus {
        let mut ensemble = EnsembleStatus::default();
        let given = connector.servers.servers.iter();
        let given = given.map(|(host, port)| format_address(host, *port));
        query_all(given.collect(), connector.tls, &mut ensemble.servers).await;
        let servers = &mut ensemble.servers;
        if servers.values().any(|server| server.trouble.is_none()) {
            match connector.with_root_session(members::read).await {
                Ok(members) if members.is_empty() => {}
                Ok(members) => {
                    ensemble.voters = members.iter().filter(|member| member.votes()).count();
                    members::complete(connector, &members, servers).await;
                }
                Err(failure) => ensemble.unknown_members = Some(failure.message().to_string()),
            }
            mark_unreachable_leader(servers);
        }
        ensemble
    }

    /// Queries the same servers again.
    #[cfg(any(feature = "top", feature = "web"))]
    pub async fn query_again(&self, tls: Option<&ClientTls>) -> EnsembleStatus {
        let mut ensemble = EnsembleStatus::default();
        for (name, server) in self.servers.iter().filter(|(_, server)| server.lacks_address) {
            let server = ServerStatus { values: HashMap::new(), ..server.clone() };
            ensemble.servers.insert(name.clone(), server);
        }
        query_all(self.servers.keys().cloned().collect(), tls, &mut ensemble.servers).await;
        for (address, server) in &mut ensemble.servers {
            if let Some(id) = self.servers[address].values.get(SERVER_ID) {
                server.values.entry(SERVER_ID.into()).or_insert_with(|| id.clone());
            }
        }
        mark_unreachable_leader(&mut ensemble.servers);
        ensemble
    }

    pub fn leader(&self) -> LeaderAddress<'_> {
        find_leader(&self.servers)
    }

    /// Returns the leader's last transaction.
    pub fn leader_zxid(&self) -> Option<Zxid> {
        match self.leader() {
            LeaderAddress::At(address) => self.servers[address].zxid(),
            _ => None,
        }
    }
}

/// Sets the role of a leader that does not answer, if its followers name it.
fn mark_unreachable_leader(statuses: &mut BTreeMap<String, ServerStatus>) {
    let followers =
        statuses.values().filter(|server| matches!(server.role(), "follower" | "observer"));
    let leader_id = |server: &ServerStatus| {
        let keys = ["zk_leader_id", "zk_observer_master_id"];
        keys.iter().find_map(|key| server.values.get(*key)).cloned()
    };
    // Use the follower with the newest transaction: a partitioned one may still name a former
    // leader.
    let newest = followers.max_by_key(|server| server.zxid());
    let Some(id) = newest.and_then(leader_id) else { return };
    let is_leader = |server: &&mut ServerStatus| {
        server.trouble.is_some() && server.values.get(SERVER_ID) == Some(&id)
    };
    if let Some(leader) = statuses.values_mut().find(is_leader) {
        leader.values.insert("Mode".into(), "leader".into());
    }
}

/// Returns the leader with the newest epoch: a deposed leader may not have noticed yet.
fn find_leader(statuses: &BTreeMap<String, ServerStatus>) -> LeaderAddress<'_> {
    let leads = |server: &ServerStatus| matches!(server.role(), "leader" | "standalone");
    let follows = |server: &ServerStatus| matches!(server.role(), "follower" | "observer");
    let leaders = statuses.iter().filter(|(_, server)| leads(server));
    match leaders.max_by_key(|(_, server)| server.zxid()) {
        Some((_, server)) if server.lacks_address => LeaderAddress::Unknown,
        Some((address, _)) => LeaderAddress::At(address),
        None if statuses.values().any(follows) => LeaderAddress::Unknown,
        None => LeaderAddress::None,
    }
}

/// Returns the number of transactions that a server is behind the leader; "epoch" if it is in an
/// older epoch.
pub fn lag(leader: Option<Zxid>, own: Option<Zxid>) -> String {
    match (leader, own) {
        (Some(leader), Some(own)) if leader.epoch() == own.epoch() => {
            leader.counter().saturating_sub(own.counter()).to_string()
        }
        (Some(leader), Some(own)) if leader.epoch() > own.epoch() => "epoch".into(),
        _ => "-".into(),
    }
}

async fn query_all(
    addresses: Vec<String>,
    tls: Option<&ClientTls>,
    statuses: &mut BTreeMap<String, ServerStatus>,
) {
    let unknown = addresses.into_iter().filter(|address| !statuses.contains_key(address));
    let mut queries = tokio::task::JoinSet::new();
    for address in unknown {
        let tls = tls.cloned();
        queries.spawn(async move {
            let status = query(&address, tls.as_ref()).await;
            (address, status)
        });
    }
    while let Some(Ok((address, status))) = queries.join_next().await {
        statuses.insert(address, status);
    }
}

async fn query(address: &str, tls: Option<&ClientTls>) -> ServerStatus {
    let mut status = ServerStatus::default();
    let started = tokio::time::Instant::now();
    let result = four_letter_word(address, "srvr", tls).await;
    status.answered_after = started.elapsed();
    match result {
        Ok(text) if answer::is_serving(&text) => {
            let values = text.lines().filter_map(|line| line.split_once(": "));
            let owned = values.map(|(key, value)| (key.to_string(), value.to_string()));
            status.values.extend(owned);
        }
        Ok(text) => {
            // `not_serving` reads any further line as the reason for waiting.
            status.is_waiting = answer::is_not_serving(&text) || text.trim().contains('\n');
            status.trouble = Some(not_serving(&text));
        }
        Err(error) => status.trouble = Some(error.to_string()),
    }
    if status.trouble.is_none()
        && let Ok(text) = four_letter_word(address, "mntr", tls).await
    {
        let values = text.lines().filter_map(|line| line.split_once('\t'));
        let owned = values.map(|(key, value)| (key.to_string(), value.to_string()));
        status.values.extend(owned);
    }
    status
}

/// Joins the answer of a server that is not serving into one line. The reason follows the first
/// line.
fn not_serving(answer: &str) -> String {
    match answer.trim().split_once('\n') {
        Some((_, reason)) => format!("not serving: {}", reason.trim().replace('\n', "; ")),
        None => answer.trim().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use znodefs_wire::Epoch;

    use super::*;

    fn status(role: &str, zxid: &str) -> ServerStatus {
        let values = [("Mode", role), ("Zxid", zxid), (SERVER_ID, "2")];
        let values = values.map(|(key, value)| (key.to_string(), value.to_string()));
        ServerStatus { values: values.into(), ..ServerStatus::default() }
    }

    #[test]
    fn the_leader_with_the_newest_epoch_is_found() {
        let all = BTreeMap::from([
            ("a:1".to_string(), status("leader", "0x100000009")),
            ("b:1".to_string(), status("leader", "0x200000001")),
        ]);
        assert_eq!(find_leader(&all), LeaderAddress::At("b:1"));
    }

    #[test]
    fn followers_identify_an_unreachable_leader() {
        let mut follower = status("follower", "0x200000001");
        follower.values.insert("zk_leader_id".into(), "3".into());
        let mut partitioned = status("follower", "0x100000001");
        partitioned.values.insert("zk_leader_id".into(), "1".into());
        let unreachable = |id: &str| ServerStatus {
            values: [(SERVER_ID.to_string(), id.to_string())].into(),
            trouble: Some("host not found".into()),
            ..ServerStatus::default()
        };
        let mut all = BTreeMap::from([
            ("a:1".to_string(), unreachable("1")),
            ("b:1".to_string(), follower),
            ("c:1".to_string(), unreachable("3")),
            ("d:1".to_string(), partitioned),
        ]);
        mark_unreachable_leader(&mut all);
        assert_eq!(find_leader(&all), LeaderAddress::At("c:1"));
        all.retain(|address, _| address == "b:1");
        assert_eq!(find_leader(&all), LeaderAddress::Unknown);
        let down = BTreeMap::from([("a:1".to_string(), unreachable("1"))]);
        assert_eq!(find_leader(&down), LeaderAddress::None);
    }

    #[test]
    fn the_reason_for_not_serving_fits_on_one_line() {
        let first = "This ZooKeeper instance is not currently serving requests\n";
        assert_eq!(not_serving(first), first.trim());
        assert_eq!(not_serving(&format!("{first}waiting for x\n")), "not serving: waiting for x");
    }

    #[test]
    fn lag_is_counted_within_an_epoch() {
        let zxid = |epoch, counter| Some(Zxid::new(Epoch(epoch), counter));
        assert_eq!(lag(zxid(2, 9), zxid(2, 7)), "2");
        assert_eq!(lag(zxid(3, 1), zxid(2, 7)), "epoch");
        assert_eq!(lag(None, zxid(2, 7)), "-");
    }
}
