//! The warnings that `status`, `top` and the console show. Together with the notes, and the servers
//! that do not serve, they cover each alert about replicas in `docs/prometheus/alerts.yml`.
//! No I/O.

use super::{EnsembleStatus, ServerStatus};

/// The lines of `srvr` in which `znoded` warns.
const PARTS: [&str; 5] = ["Certificates", "Network", "Disk", "Tree", "Trends"];

impl EnsembleStatus {
    /// Returns what needs attention on one of the servers, if that is serving.
    pub fn warning(&self, server: &ServerStatus) -> Option<String> {
        let reported = PARTS.iter().filter_map(|part| server.values.get(*part).cloned());
        let derived = [read_only(server), self.long_lag(server)];
        let all: Vec<_> = reported.chain(derived.into_iter().flatten()).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    /// Returns each address that has a warning, with that warning.
    pub fn warnings(&self) -> impl Iterator<Item = (&str, String)> {
        self.servers
            .iter()
            .filter_map(|(address, server)| Some((&**address, self.warning(server)?)))
    }

    /// Returns each address whose history is cut short, with its note. The note is not a warning, since
    /// it must not hold up an upgrade.
    pub fn notes(&self) -> impl Iterator<Item = (&String, &String)> {
        let servers = self.servers.iter();
        servers.filter_map(|(address, server)| Some((address, server.values.get("History")?)))
    }

    /// Returns a warning if the ensemble may have further servers.
    pub fn members_warning(&self) -> Option<String> {
        let reason = self.unknown_members.as_ref()?;
        let is_alone = self.servers.values().map(ServerStatus::role).eq(["standalone"]);
        let remedy = "name all in --servers, or connect with TLS";
        (!is_alone).then(|| format!("cannot find the other members ({remedy}): {reason}"))
    }

    /// Returns a warning if there are several servers, but no voter that the others can do without.
    pub fn quorum_warning(&self) -> Option<&'static str> {
        match self.voters {
            1 if self.servers.len() > 1 => {
                Some("only one server votes: stopping it ends all service")
            }
            2 => Some("only two servers vote: stopping either ends all service"),
            _ => None,
        }
    }

    fn long_lag(&self, server: &ServerStatus) -> Option<String> {
        let earlier =
            self.servers.values().filter_map(|server| server.zxid_in("zk_zxid_minute_ago"));
        (server.zxid()? < earlier.max()?).then(|| "lags by more than a minute".into())
    }
}

fn read_only(server: &ServerStatus) -> Option<String> {
    let reason = server.values.get("zk_waiting").map_or("it is in no quorum", String::as_str);
    (server.role() == "read-only").then(|| format!("serves only reads: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(values: &str) -> ServerStatus {
        let values = values.split(' ').filter_map(|pair| pair.split_once('='));
        let values = values.map(|(key, value)| (key.into(), value.into())).collect();
        ServerStatus { values, ..ServerStatus::default() }
    }

    #[test]
    fn warnings_are_derived_from_the_metrics() {
        let servers = [("a:1".into(), server("Zxid=0x9 zk_zxid_minute_ago=0x5"))].into();
        let ensemble = EnsembleStatus { servers, ..EnsembleStatus::default() };
        for (values, warning) in [
            ("Zxid=0x5", None),
            ("Zxid=0x4", Some("lags by more than a minute")),
            ("Tree=full", Some("full")),
            ("Mode=read-only zk_waiting=why", Some("serves only reads: why")),
        ] {
            assert_eq!(ensemble.warning(&server(values)).as_deref(), warning, "{values}");
        }
    }
}
