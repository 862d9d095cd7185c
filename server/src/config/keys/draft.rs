//! A configuration under construction. Holds values that depend on each other until the whole file
//! is read. Reads `myid`, and nothing else.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use znodefs_common::properties::Property;
use znodefs_wire::membership::{
    GroupLines, HostPort, Member, MemberRole, ServerId, conflict, is_any_address, secure_address,
};

use super::authentication_draft::AuthenticationDraft;
use crate::config::audit::AuditTarget;
use crate::config::client_tls::{ClientAuth, ClientTlsDraft, PortSecurity};
use crate::config::rewritten::is_written_by_zookeeper;
use crate::config::tls::{QuorumKeys, QuorumTlsConfig, StoreFile, TlsDraft};
use crate::config::{
    ConfigError, FourLetterWords, LoadedConfig, PurgePolicy, ServerConfig, read_my_id,
};

/// The values read so far.
pub(crate) struct ConfigDraft {
    pub(super) config: ServerConfig,
    warnings: Vec<String>,
    pub(super) client_host: Option<String>,
    pub(super) client_port: Option<u16>,
    pub(super) peer_type: Option<MemberRole>,
    groups: GroupLines,
    /// The addresses for TLS in the server lines.
    secure_addresses: HashMap<ServerId, HostPort>,
    /// Whether each server line has a host before its port for clients, and before that for TLS.
    written_hosts: HashMap<ServerId, [bool; 2]>,
    /// The server lines that ZooKeeper has written.
    rewritten_lines: HashSet<ServerId>,
    pub(super) is_owner_only: bool,
    pub(super) peer_timeout: Option<Duration>,
    pub(super) session_timeout_min: Option<Duration>,
    pub(super) session_timeout_max: Option<Duration>,
    /// `request_throttle_max_requests`, or 0.
    pub(super) requests_max: usize,
    pub(super) purge: PurgePolicy,
    /// `None` if not set; zero disables purging.
    pub(super) purge_interval: Option<Duration>,
    pub(super) admin_enabled: bool,
    pub(super) admin_host: Option<IpAddr>,
    pub(super) admin_port: u16,
    pub(super) admin_probes_on_all_ips: bool,
    pub(super) metrics_enabled: bool,
    pub(super) metrics_address: SocketAddr,
    pub(super) audit_enabled: bool,
    pub(super) audit_file: Option<PathBuf>,
    pub(super) authentication: AuthenticationDraft,
    pub(super) client_tls: ClientTlsDraft,
    pub(super) quorum_tls: TlsDraft,
    pub(super) ssl_quorum: bool,
    pub(super) port_unification: bool,
    pub(super) reload_quorum_files: bool,
    pub(super) quorum_secret: Option<StoreFile>,
    pub(super) secret_required: bool,
}

impl Default for ConfigDraft {
    fn default() -> ConfigDraft {
        ConfigDraft {
            config: ServerConfig::zookeeper_defaults(),
            warnings: Vec::new(),
            client_host: None,
            client_port: None,
            peer_type: None,
            groups: GroupLines::default(),
            secure_addresses: HashMap::new(),
            written_hosts: HashMap::new(),
            rewritten_lines: HashSet::new(),
            is_owner_only: false,
            peer_timeout: None,
            session_timeout_min: None,
            session_timeout_max: None,
            requests_max: 0,
            purge: PurgePolicy::DEFAULT,
            purge_interval: None,
            admin_enabled: false,
            admin_host: None,
            admin_port: 8080,
            admin_probes_on_all_ips: false,
            metrics_enabled: false,
            metrics_address: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 7000),
            audit_enabled: false,
            audit_file: None,
            authentication: AuthenticationDraft::default(),
            client_tls: ClientTlsDraft::default(),
            quorum_tls: TlsDraft::new("ssl.quorum."),
            ssl_quorum: false,
            port_unification: false,
            reload_quorum_files: false,
            quorum_secret: None,
            secret_required: true,
        }
    }
}

impl ConfigDraft {
    pub(super) fn warn(&mut self, property: &Property, text: &str) {
        self.warnings.push(format!("{}: {}: {text}", property.place, property.key));
    }

    /// Adds a `server.N` line.
    pub(super) fn add_member(&mut self, property: &Property) -> Result<(), String> {
        let number = property.key.rsplit_once("server.").map_or("", |(_, number)| number);
        let server_id = number.parse()?;
        if self.config.members.iter().any(|member| member.server_id == server_id) {
            return Err(format!("duplicate server ID {server_id}: expected one line per replica"));
        }
        let member = Member::parse(server_id, &property.value)?;
        if let Some(conflict) = conflict(std::slice::from_ref(&member)) {
            return Err(format!("{conflict}: expected a separate port for each purpose"));
        }
        self.config.members.push(member);
        let has_host =
            |part| property.value.split(';').nth(part).is_some_and(|it| it.contains(':'));
        self.written_hosts.insert(server_id, [1, 2].map(has_host));
        if is_written_by_zookeeper(&property.place.file) {
            self.rewritten_lines.insert(server_id);
        }
        self.secure_addresses.extend(secure_address(&property.value).map(|it| (server_id, it)));
        Ok(())
    }

    /// Adds a `group.N` or `weight.N` line.
    pub(super) fn add_group(&mut self, property: &Property) -> Result<(), String> {
        let key = property.key.strip_prefix("zookeeper.").unwrap_or(&property.key);
        self.groups.add(key, &property.value)
    }

    /// Completes the configuration of `file`.
    pub(super) fn finish(mut self, file: &str) -> Result<LoadedConfig, ConfigError> {
        if self.config.data_dir.as_os_str().is_empty() {
            return Err(missing(file, "dataDir", "add dataDir=DIRECTORY"));
        }
        self.finish_limits(file)?;
        self.finish_quorum_tls(file)?;
        self.finish_members(file)?;
        self.note_written_addresses();
        self.finish_secure_address(file)?;
        let mut authentication = std::mem::take(&mut self.authentication);
        if self.client_tls.unified || self.client_tls.port.is_some() {
            authentication.enable("x509");
        }
        if self.client_tls.roles {
            use znodefs_wire::role::{self, rule};
            for scheme in [role::SCHEME, rule::GROUP_SCHEME, rule::SCHEME] {
                authentication.enable(scheme);
            }
        }
        authentication
            .finish(&mut self.config)
            .map_err(|(key, reason)| contradiction(file, format!("{key}: {reason}")))?;
        // A standalone ZooKeeper ignores localSessionsEnabled, so it allows ephemeral znodes.
        self.config.local_session_upgrades |= !self.config.is_member();
        let client_port = self.finish_addresses(file)?;
        self.finish_client_tls(file, client_port)?;
        self.check_roles(file)?;
        self.finish_owner(file)?;
        Ok(LoadedConfig { config: self.config, warnings: self.warnings })
    }

    /// Records where the file itself says that clients connect. `;2181` names no address.
    fn note_written_addresses(&mut self) {
        let config = &mut self.config;
        let [plain, secure] = self.written_hosts.remove(&config.server_id).unwrap_or_default();
        let own = config.members.iter().find(|member| member.server_id == config.server_id);
        let mut in_line = own.and_then(|own| own.client_address.clone()).filter(|_| plain);
        let mut secure = self.secure_addresses.get(&config.server_id).filter(|_| secure);
        if self.rewritten_lines.contains(&config.server_id) {
            let client = in_line.take_if(|address| is_any_address(&address.host));
            let tls = secure.take_if(|address| is_any_address(&address.host));
            config.rewritten.client = client.filter(|_| self.client_host.is_none());
            config.rewritten.has_secure = tls.is_some() && self.client_tls.host.is_none();
        }
        let by_key = self.client_host.clone().map(|host| HostPort { host, port: 0 });
        config.written_client_addresses = in_line.into_iter().chain(by_key).collect();
        config.is_secure_address_written = secure.is_some() || self.client_tls.host.is_some();
    }

    /// Only a connection on loopback shows its user.
    fn finish_owner(&mut self, file: &str) -> Result<(), ConfigError> {
        let config = &mut self.config;
        config.only_user = self.is_owner_only.then(|| nix::unistd::geteuid().as_raw());
        let is_local = matches!(config.client_address.ip(), IpAddr::V4(ip) if ip.is_loopback())
            && config.client_host.as_ref().is_none_or(|host| host == "localhost")
            && config.client_tls.as_ref().is_none_or(|tls| tls.secure_address.is_none());
        if self.is_owner_only && !is_local {
            let reason = "clientPortOwnerOnly=true requires clientPortAddress=127.0.0.1 and no other \
                          port for clients: remove that line to admit other users and machines";
            return Err(contradiction(file, reason.into()));
        }
        Ok(())
    }

    /// Rejects settings that would let a client or a replica bypass `ssl.roles`.
    fn check_roles(&self, file: &str) -> Result<(), ConfigError> {
        let config = &self.config;
        if !config.authentication.has_roles() {
            return Ok(());
        }
        let client_auth = config.client_tls.as_ref().map(|tls| &tls.client_auth);
        let needed = if !matches!(client_auth, Some(ClientAuth::Required(_))) {
            "secureClientPort and ssl.clientAuth=need"
        } else if config.is_member() && (!self.ssl_quorum || self.port_unification) {
            "sslQuorum=true and portUnification=false"
        } else {
            return Ok(());
        };
        Err(contradiction(file, format!("ssl.roles=true requires {needed}")))
    }

    fn finish_limits(&mut self, file: &str) -> Result<(), ConfigError> {
        let config = &mut self.config;
        // Clients of a read-only replica use it to find a writable one.
        if config.read_only_mode
            && let FourLetterWords::Listed(words) = &mut config.four_letter_words
            && !words.iter().any(|word| word == "isro")
        {
            words.push("isro".into());
        }
        config.peer_timeout = self.peer_timeout.or(config.peer_timeout);
        config.session_timeout_min = self.session_timeout_min.unwrap_or(config.tick * 2);
        config.session_timeout_max = self.session_timeout_max.unwrap_or(config.tick * 20);
        let (min, max) = (config.session_timeout_min, config.session_timeout_max);
        if min > max {
            let (min, max) = (min.as_millis(), max.as_millis());
            return Err(contradiction(
                file,
                format!(
                    "minSessionTimeout ({min} ms) is greater than maxSessionTimeout ({max} ms)"
                ),
            ));
        }
        if self.requests_max > 0 {
            config.outstanding_max = config.outstanding_max.min(self.requests_max);
        }
        // Without any limit the log would grow forever; this is ZooKeeper's default.
        if config.snapshot_log_bytes == u64::MAX && config.snapshot_txns == 0 {
            config.snapshot_txns = 100_000;
        }
        config.purge = match self.purge_interval {
            None => Some(self.purge),
            Some(Duration::ZERO) => None,
            Some(interval) => Some(PurgePolicy { interval, ..self.purge }),
        };
        Ok(())
    }

    fn finish_quorum_tls(&mut self, file: &str) -> Result<(), ConfigError> {
        let secret = self.quorum_secret.take();
        if self.ssl_quorum || self.port_unification {
            let draft = std::mem::replace(&mut self.quorum_tls, TlsDraft::new("ssl.quorum."));
            let files = draft.finish(self.reload_quorum_files);
            let files = files.map_err(|(key, hint)| missing(file, &key, &hint))?;
            if secret.is_some() {
                let reason = "quorum.secretFile cannot be combined with sslQuorum or portUnification: \
                              replicas with certificates need no secret";
                return Err(contradiction(file, reason.into()));
            }
            self.config.quorum_tls = Some(QuorumTlsConfig {
                keys: QuorumKeys::Certificates(files),
                dials: self.ssl_quorum,
                accepts_plaintext: self.port_unification,
            });
        } else if let Some(secret) = secret {
            self.config.quorum_tls = Some(QuorumTlsConfig {
                keys: QuorumKeys::Secret(secret),
                dials: true,
                accepts_plaintext: !self.secret_required,
            });
        }
        Ok(())
    }

    /// Finds this replica among the members.
    fn finish_members(&mut self, file: &str) -> Result<(), ConfigError> {
        let config = &mut self.config;
        let groups = self.groups.apply(&mut config.members);
        groups.map_err(|reason| contradiction(file, reason))?;
        if config.members.is_empty() {
            return Ok(());
        }
        if config.voter_count() == 0 {
            let reason =
                "all members are observers: add server lines for voters, or remove ':observer'";
            return Err(contradiction(file, reason.into()));
        }
        let path = config.data_dir.join("myid");
        let own = match read_my_id(&path)? {
            Some(server_id) => server_id,
            // A standalone replica needs no ID; HBase writes none.
            None if !config.is_member() => config.members[0].server_id,
            None => return Err(ConfigError::my_id(&path, "no such file")),
        };
        config.server_id = own;
        let Some(line) = config.members.iter().find(|member| member.server_id == own) else {
            return Err(ConfigError::my_id(&path, &format!("{file} has no line server.{own}")));
        };
        if let Some(role) = self.peer_type.filter(|role| *role != line.role) {
            let [configured, line] = [role, line.role].map(MemberRole::name);
            self.warnings.push(format!(
                "{file}: ignored peerType={configured}: the line server.{own} says {line}"
            ));
        }
        // Container images write 0.0.0.0 in a replica's own line.
        config.quorum_listen_on_all_ips |= line.has_wildcard();
        Ok(())
    }

    /// Applies the address for TLS in this replica's line as if it were `secureClientPort` and
    /// `secureClientPortAddress`.
    fn finish_secure_address(&mut self, file: &str) -> Result<(), ConfigError> {
        let own = self.config.server_id;
        let Some(HostPort { host, port }) = self.secure_addresses.remove(&own) else {
            return Ok(());
        };
        let tls = &mut self.client_tls;
        if let Some(other) = tls.port.replace(port).filter(|other| *other != port) {
            let reason = format!(
                "secureClientPort is {other}, but server.{own} has the port {port} for TLS: remove \
                 one of them"
            );
            return Err(contradiction(file, reason));
        }
        // The narrower address wins: it restricts who can connect.
        tls.host = tls.host.take().filter(|host| !is_any_address(host)).or(Some(host));
        Ok(())
    }

    /// Sets the addresses for clients and administrators. Returns whether the client port uses TLS.
    fn finish_addresses(&mut self, file: &str) -> Result<PortSecurity, ConfigError> {
        let config = &mut self.config;
        let own = config.members.iter().find(|member| member.server_id == config.server_id);
        let in_line = own.and_then(|own| own.client_address.clone());
        let mut security =
            if self.client_tls.unified { PortSecurity::Either } else { PortSecurity::Plain };
        let address = match (self.client_port, in_line) {
            // Without clientPort, the port for TLS is the only one.
            (None, None) => {
                let Some(port) = self.client_tls.port.take() else {
                    return Err(missing(file, "clientPort", "add clientPort=2181"));
                };
                security = PortSecurity::Tls;
                let host = self.client_tls.host.take();
                HostPort { host: host.unwrap_or_else(|| "0.0.0.0".into()), port }
            }
            (None, Some(in_line)) => match self.client_host.take() {
                Some(host) if is_any_address(&in_line.host) => HostPort { host, ..in_line },
                _ => in_line,
            },
            (Some(port), in_line) => {
                // The narrower address wins: it restricts who can connect.
                let in_line = in_line.filter(|in_line| in_line.port == port);
                let mut hosts =
                    self.client_host.take().into_iter().chain(in_line.map(|one| one.host));
                let host = hosts.find(|host| !is_any_address(host));
                HostPort { host: host.unwrap_or_else(|| "0.0.0.0".into()), port }
            }
        };
        config.set_client_address(&address);
        config.admin_has_only_remote_probes =
            self.admin_probes_on_all_ips && self.admin_host.is_none();
        // Unlike ZooKeeper's, not on all addresses: it exposes too much.
        let default =
            if self.admin_probes_on_all_ips { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let admin = SocketAddr::new(self.admin_host.unwrap_or(default.into()), self.admin_port);
        config.admin_address = self.admin_enabled.then_some(admin);
        config.metrics_address = self.metrics_enabled.then_some(self.metrics_address);
        let audit = self.audit_file.take().map_or(AuditTarget::StandardError, AuditTarget::File);
        config.audit = self.audit_enabled.then_some(audit);
        Ok(security)
    }

    fn finish_client_tls(
        &mut self,
        file: &str,
        client_port: PortSecurity,
    ) -> Result<(), ConfigError> {
        let mut draft = std::mem::take(&mut self.client_tls);
        let host = draft.host.take();
        let secure_address = draft
            .port
            .take()
            .map(|port| HostPort { host: host.unwrap_or_else(|| "0.0.0.0".into()), port });
        if secure_address.is_none() && client_port == PortSecurity::Plain {
            return Ok(());
        }
        let main = self.config.client_address.port();
        if secure_address.as_ref().is_some_and(|secure| secure.port == main && main != 0) {
            let reason = format!(
                "clientPort and secureClientPort are both {main}: use two ports, or remove \
                 secureClientPort and set client.portUnification=true for both on one port"
            );
            return Err(contradiction(file, reason));
        }
        let tls = draft.finish(secure_address, client_port);
        self.config.client_tls = Some(tls.map_err(|(key, hint)| missing(file, &key, &hint))?);
        Ok(())
    }
}

fn missing(file: &str, key: &str, hint: &str) -> ConfigError {
    ConfigError::Missing { file: file.into(), key: key.into(), hint: hint.into() }
}

fn contradiction(file: &str, reason: String) -> ConfigError {
    ConfigError::Contradiction { file: file.into(), reason }
}
