//! The keys that have an effect here, except those of TLS.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use znodefs_common::properties::Property;
use znodefs_wire::membership::MemberRole;

use super::values::ANY;
use super::{ConfigDraft, NumberRange, Setting, SettingEffect, authentication};
use crate::config::FourLetterWords;
use crate::config::network::Network;
use crate::config::words::Word;

const POSITIVE: NumberRange = (1, i32::MAX as i64);
const COUNT: NumberRange = (0, 1 << 40);
const PORT: NumberRange = (0, u16::MAX as i64);
/// A larger transaction could not be read back from the log.
const FRAME_LENGTH_MAX: i64 = 32 << 20;

/// The keys that have an effect, by subject.
pub(super) static IMPLEMENTED: &[Setting] = &[
    // Directories and addresses.
    text(
        "dataDir",
        "a directory",
        |d, p| directory(&p.value).map(|path| d.config.data_dir = path),
        "Directory of snapshots and, without dataLogDir, of the transaction log. Required",
    ),
    text(
        "dataLogDir",
        "a directory",
        |d, p| directory(&p.value).map(|path| d.config.data_log_dir = Some(path)),
        "Directory of the transaction log, best on a disk of its own. Default: dataDir",
    ),
    boolean(
        "datadir.autocreate",
        |d, on| d.config.create_data_dir = on,
        "Whether a standalone replica creates a missing dataDir. Default: true",
    ),
    number(
        "clientPort",
        PORT,
        |d, port| d.client_port = Some(port as u16),
        "Port for clients; 0 picks a free port. Required unless the replica's server.N line has \
         one, or secureClientPort is set",
    ),
    text(
        "clientPortAddress",
        "an IP address or a host name",
        |d, p| host(&p.value).map(|host| d.client_host = Some(host)),
        "Address for clients. Default: all addresses, but a port without authentication \
         refuses unknown public addresses",
    ),
    text(
        "admittedNetworks",
        "networks such as 192.0.2.0/24, separated by commas",
        |d, p| networks(&p.value).map(|all| d.config.admitted_networks = all),
        "Public networks that may use the ports for clients, replicas and metrics even if those \
         require no authentication; not in ZooKeeper. Default: none",
    ),
    boolean(
        "clientPortOwnerOnly",
        |d, on| d.is_owner_only = on,
        "Whether only programs of the replica's user and of root may connect, on loopback; not in \
         ZooKeeper. Default: false",
    ),
    number(
        "clientPortListenBacklog",
        ANY,
        |d, length| {
            if length > 0 {
                d.config.listen_backlog = length as u32;
            }
        },
        "Backlog of the listening socket for clients. Default: 1024",
    ),
    number(
        "secureClientPort",
        (-1, u16::MAX as i64),
        |d, port| d.client_tls.port = (port > 0).then_some(port as u16),
        "Port for clients with TLS. Default: that in the replica's server.N line, or none",
    ),
    text(
        "secureClientPortAddress",
        "an IP address or a host name",
        |d, p| host(&p.value).map(|host| d.client_tls.host = Some(host)),
        "Address for clients with TLS. Default: all addresses, but a port without authentication \
         refuses unknown public addresses",
    ),
    boolean(
        "client.portUnification",
        |d, on| d.client_tls.unified = on,
        "Whether clientPort accepts TLS as well. Default: false",
    ),
    text(
        "dynamicConfigFile",
        "a file",
        |_, _| Ok(()),
        "File with the server.N lines, instead of zoo.cfg",
    ),
    text(
        "version",
        "a hexadecimal number",
        |_, _| Ok(()),
        "Version that ZooKeeper writes to a dynamic file; not used",
    ),
    // The ensemble.
    text(
        "server.*",
        "HOST:QUORUM_PORT:ELECTION_PORT[:ROLE][;[[CLIENT_HOST:]CLIENT_PORT][;[TLS_HOST:]TLS_PORT]]",
        ConfigDraft::add_member,
        "Member N of the ensemble; ROLE is participant or observer",
    ),
    text(
        "group*",
        "server IDs, such as 1:2:3",
        ConfigDraft::add_group,
        "Group N of a hierarchical quorum, which is a majority of the votes in a majority of the \
         groups. Default: no groups",
    ),
    text(
        "weight*",
        "a number from 0",
        ConfigDraft::add_group,
        "Votes of server N in its group; a server with 0 is an observer. Default: 1",
    ),
    text(
        "peerType",
        "participant or observer",
        |d, p| MemberRole::parse(&p.value).map(|role| d.peer_type = Some(role)),
        "Role of this replica; its server.N line takes precedence",
    ),
    number(
        "initLimit",
        POSITIVE,
        |d, ticks| d.config.init_limit = ticks as u32,
        "Ticks for which a follower may make no progress while it connects and catches up; also how long a busy member may delay its answers. Default: 10",
    ),
    number(
        "syncLimit",
        POSITIVE,
        |d, ticks| (d.config.sync_limit, d.config.peer_timeout) = (ticks as u32, None),
        "Ticks for which a follower may fail to respond or lag behind; also how long a disk sync may take. Default: 5",
    ),
    number(
        "quorum.peerTimeout",
        (100, i32::MAX as i64),
        |d, time| d.peer_timeout = Some(Duration::from_millis(time as u64)),
        "Milliseconds without contact after which the leader and a follower disconnect, if that is shorter than syncLimit. Default: 1000 unless syncLimit is set",
    ),
    number(
        "quorum.holdClients",
        (0, i32::MAX as i64),
        |d, time| d.config.hold_clients_ms = time as u64,
        "Milliseconds for which a member without a leader keeps its clients, at most a third of their session timeout. 0 disconnects them at once, as ZooKeeper does. Default: 2000",
    ),
    text(
        "electionAlg",
        "3",
        |_, p| match p.value.as_str() {
            "3" => Ok(()),
            _ => Err("expected 3, the only election algorithm since ZooKeeper 3.6".into()),
        },
        "Election algorithm; only 3 exists",
    ),
    boolean(
        "standaloneEnabled",
        |d, on| d.config.standalone_enabled = on,
        "Whether the only member of an ensemble runs alone, without elections. Default: true",
    ),
    boolean(
        "reconfigEnabled",
        |d, on| d.config.reconfig_enabled = on,
        "Whether clients may reconfigure the ensemble. Default: false",
    ),
    boolean(
        "quorumListenOnAllIPs",
        |d, on| d.config.quorum_listen_on_all_ips = on,
        "Whether to listen for replicas on all addresses, not only that of the server.N line, and \
         to admit any public address, as NAT and Kubernetes need. Default: false",
    ),
    number(
        "electionPortBindRetry",
        ANY,
        |d, count| {
            d.config.bind_retries = (count > 0).then_some(count as u32);
        },
        "Retries, one per second, when a port for replicas cannot be opened; 0 for no limit. Default: 3",
    ),
    // Times.
    milliseconds(
        "tickTime",
        |d, tick| d.config.tick = tick,
        "Unit of initLimit, syncLimit and the session timeouts, in milliseconds. Default: 3000",
    ),
    number(
        "minSessionTimeout",
        (-1, i32::MAX as i64),
        |d, time| d.session_timeout_min = session_timeout(time),
        "Shortest session timeout in milliseconds. Default: 2 ticks",
    ),
    number(
        "maxSessionTimeout",
        (-1, i32::MAX as i64),
        |d, time| d.session_timeout_max = session_timeout(time),
        "Longest session timeout in milliseconds. Default: 20 ticks",
    ),
    milliseconds(
        "nio.sessionlessCnxnTimeout",
        |d, time| d.config.handshake_timeout = time,
        "Time that a connection has to open a session, in milliseconds. Default: 5000",
    ),
    milliseconds(
        "znode.container.checkIntervalMs",
        |d, time| d.config.container_check_interval = time,
        "Interval between checks of containers and TTL znodes, in milliseconds. Default: 60000",
    ),
    number(
        "znode.container.maxNeverUsedIntervalMs",
        COUNT,
        |d, ms| d.config.container_never_used_ms_max = ms,
        "Milliseconds after which a container that never had children is deleted. Default: 0, never",
    ),
    // Limits.
    number(
        "maxClientCnxns",
        ANY,
        |d, count| d.config.connections_per_address_max = count.max(0) as usize,
        "Connections from one address; 0 or less for no limit. Default: 60",
    ),
    number(
        "maxCnxns",
        ANY,
        |d, count| d.config.connections_max = count.max(0) as usize,
        "Connections in total; 0 or less for no limit. Default: 0",
    ),
    text(
        "jute.maxbuffer",
        "a number of bytes",
        frame_length_max,
        "Maximum length of a request in bytes, up to 33554432. Default: 1048575",
    ),
    number(
        "multiRead.maxOps",
        ANY,
        |d, count| d.config.limits.multi_read.operations_max = count.max(0) as usize,
        "Operations of a multiRead; 0 or less for no limit. Default: 0, unlike ZooKeeper",
    ),
    number(
        "multiRead.maxResponseBytes",
        (i64::MIN, i64::MAX),
        |d, bytes| d.config.limits.multi_read.content_length_max = bytes.max(0) as usize,
        "Bytes of values and names in the reply to a multiRead; 0 or less for no limit. Default: 0, \
         unlike ZooKeeper",
    ),
    number(
        "globalOutstandingLimit",
        ANY,
        |d, count| d.config.outstanding_max = count.max(1) as usize,
        "Writes in progress before the replica throttles clients. Default: 1000",
    ),
    number(
        "request_throttle_max_requests",
        ANY,
        |d, count| d.requests_max = count.max(0) as usize,
        "Lowers globalOutstandingLimit to this number. Default: 0, no effect",
    ),
    number(
        "connection_throttle_tokens",
        ANY,
        |d, count| d.config.limits.connections.tokens = count.max(0) as u64,
        "Size of a token bucket; each new connection of a client needs a token. Default: 0, no limit",
    ),
    number(
        "connection_throttle_fill_count",
        POSITIVE,
        |d, count| d.config.limits.connections.fill_count = count as u64,
        "Tokens of each refill of this bucket. Default: 1",
    ),
    number(
        "connection_throttle_fill_time",
        POSITIVE,
        |d, ms| d.config.limits.connections.fill_ms = ms as u64,
        "Milliseconds between two refills of this bucket. Default: 1",
    ),
    number(
        "netty.server.outstandingHandshake.limit",
        ANY,
        |d, count| d.config.limits.tls_handshakes = count.max(0) as usize,
        "TLS handshakes of clients in progress. Default: 0, no limit",
    ),
    boolean(
        "leaderServes",
        |d, on| d.config.leader_serves = on,
        "Whether the leader of an ensemble accepts clients. Default: yes",
    ),
    number(
        "maxClientBufferBytes",
        COUNT,
        |d, bytes| d.config.limits.buffer_bytes = bytes as usize,
        "Memory for requests and replies of all clients, in bytes; not in ZooKeeper. Default: 134217728",
    ),
    number(
        "maxWatchesPerAddress",
        COUNT,
        |d, count| d.config.limits.watches_per_address = count as usize,
        "Watches per client address; not in ZooKeeper. Default: 1000000",
    ),
    number(
        "maxSessionsPerAddress",
        COUNT,
        |d, count| d.config.limits.sessions_per_address = count as usize,
        "Sessions per client address; not in ZooKeeper. Default: 10000",
    ),
    number(
        "maxEphemeralsPerSession",
        COUNT,
        |d, count| d.config.limits.ephemerals_per_session = count as usize,
        "Ephemeral znodes per session; not in ZooKeeper. Default: 100000",
    ),
    number(
        "maxTreeBytes",
        (0, 1 << 50),
        |d, bytes| d.config.limits.tree_bytes = bytes as u64,
        "Size of the whole tree with its paths and ACLs, in bytes; not in ZooKeeper. Default: no limit",
    ),
    // The disk.
    number(
        "snapCount",
        ANY,
        |d, count| d.config.snapshot_txns = count.max(2) as u64,
        "Transactions between two snapshots, before randomization. Default: no limit",
    ),
    number(
        "snapSizeLimitInKb",
        (i64::MIN, 1 << 40),
        |d, size| {
            d.config.snapshot_log_bytes = if size > 0 { (size as u64) << 10 } else { u64::MAX };
        },
        "KiB of log between two snapshots; 0 or less for no limit. Default: the size of the tree, or up to 320 MiB of large values on a disk with room",
    ),
    number(
        "preAllocSize",
        (1, 1 << 30),
        |d, size| d.config.log_preallocation = (size as u64) << 10,
        "KiB by which log files grow. Default: 65536",
    ),
    text(
        "forceSync",
        "yes or no",
        force_sync,
        "Whether to sync writes to disk before acknowledging them; only the value no disables that. Default: yes",
    ),
    number(
        "autopurge.snapRetainCount",
        ANY,
        |d, count| d.purge.snapshots_kept = count.max(3) as usize,
        "Snapshots to keep, at least 3. Default: 3",
    ),
    text(
        "autopurge.purgeInterval",
        "hours, or a number with the unit ms, s, m, h or d",
        |d, p| super::values::interval(&p.value).map(|time| d.purge_interval = Some(time)),
        "Time between purges of old snapshots and logs; 0 disables them. Default: after each snapshot",
    ),
    number(
        "history.retainHours",
        (0, i32::MAX as i64),
        |d, hours| d.config.history_time = Duration::from_secs(hours as u64 * 3600),
        "Hours for which purged snapshots and logs are kept as history; 0 for none. Only superusers see further back. Default: 24",
    ),
    number(
        "history.sizeLimitInMb",
        COUNT,
        |d, size| d.purge.history_bytes_max = (size as u64) << 20,
        "Maximum size of the history in MiB; it also shrinks when disk space is low. Default: 10240",
    ),
    boolean(
        "history.superusersOnly",
        |d, on| d.config.history_for_superusers_only = Some(on),
        "Whether only superusers may use znode history, znode undo and --at. Default: only for znodes that every client could write, on a port that has no roles and is not owner-only",
    ),
    // Access control.
    text(
        "skipACL",
        "yes or no",
        skip_acl,
        "Whether to ignore access control lists; only the value yes has that effect. Default: no",
    ),
    text(
        "DigestAuthenticationProvider.superDigest",
        "USER:BASE64(HASH(USER:PASSWORD))",
        authentication::super_digest,
        "Digest of the superuser, who bypasses access control lists. Default: no superuser",
    ),
    text(
        "superDigest",
        "USER:BASE64(HASH(USER:PASSWORD))",
        authentication::super_digest,
        "Alias of DigestAuthenticationProvider.superDigest",
    ),
    text(
        "DigestAuthenticationProvider.digestAlg",
        "SHA1, SHA-224, SHA-256, SHA-384, SHA-512 or SHA3-224 to SHA3-512",
        authentication::digest_algorithm,
        "Hash of the scheme digest, the same on all replicas. Default: SHA1",
    ),
    boolean(
        "DigestAuthenticationProvider.enabled",
        authentication::digest_enabled,
        "Whether clients and access control lists may use the scheme digest. Default: true",
    ),
    text(
        "authProvider*",
        "a class of org.apache.zookeeper.server.auth",
        authentication::auth_provider,
        "Further schemes with which clients may authenticate",
    ),
    text(
        "ensembleAuthName",
        "comma-separated names",
        authentication::ensemble_names,
        "Names of this ensemble; clients that ask for another one with the scheme ensemble are \
         disconnected",
    ),
    boolean(
        "enforce.auth.enabled",
        authentication::enforced,
        "Whether clients must authenticate before they send requests. Default: false",
    ),
    text(
        "enforce.auth.schemes",
        "comma-separated schemes",
        authentication::required,
        "Schemes of which clients must use one if enforce.auth.enabled=true",
    ),
    boolean(
        "sessionRequireClientSASLAuth",
        authentication::requires_sasl,
        "Whether clients must log in with SASL before they send requests. Default: false",
    ),
    text(
        "requireClientAuthScheme",
        "a scheme",
        authentication::required_alone,
        "Scheme that clients must use before they send requests. ZooKeeper ignores this key",
    ),
    text(
        "java.security.auth.login.config",
        "a JAAS file",
        authentication::jaas_file,
        "File with the users for SASL, mode 600; a JVM option in ZooKeeper. Default: no SASL",
    ),
    text(
        "sasl.serverconfig",
        "a name",
        authentication::jaas_section,
        "Section of the JAAS file for clients. Default: Server",
    ),
    text(
        "SASLAuthenticationProvider.superPassword",
        "text",
        authentication::super_password,
        "Password of the SASL user super, instead of that in the JAAS file",
    ),
    text(
        "superUser*",
        "a SASL user",
        authentication::sasl_superuser,
        "SASL user who bypasses access control lists; superUser.1 and so on for more",
    ),
    boolean(
        "allowSaslFailedClients",
        authentication::allow_failed_sasl,
        "Whether to serve clients whose SASL login failed, without a user. Default: false",
    ),
    text(
        "X509AuthenticationProvider.superUser",
        "a certificate subject, such as CN=admin,O=Example",
        authentication::certificate_superuser,
        "Subject of the certificate with which a client is the superuser. Default: none",
    ),
    boolean(
        "kerberos.removeHostFromPrincipal",
        |d, on| d.authentication.principal.without_host = on,
        "Whether the user name of a Kerberos principal omits the host. Default: false",
    ),
    boolean(
        "kerberos.removeRealmFromPrincipal",
        |d, on| d.authentication.principal.without_realm = on,
        "Whether the user name of a Kerberos principal omits the realm. Default: false",
    ),
    boolean(
        "enforceQuota",
        |d, on| d.config.enforce_quota = on,
        "Whether to enforce hard quotas. Default: false",
    ),
    boolean(
        "extendedTypesEnabled",
        |d, on| d.config.extended_types = on,
        "Whether clients may create TTL znodes. Default: false",
    ),
    boolean(
        "session.zookeeperPasswords",
        |d, on| d.config.zookeeper_passwords = on,
        "Whether clients get session passwords that Apache ZooKeeper accepts, before a return to \
         ZooKeeper with `znoded export`. Anyone with a session's ID can then take it over. \
         Default: false",
    ),
    boolean(
        "localSessionsEnabled",
        |d, on| d.config.local_sessions = on,
        "Whether new sessions are known to this replica only, so that opening them costs no \
         transaction. Default: false",
    ),
    boolean(
        "localSessionsUpgradingEnabled",
        |d, on| d.config.local_session_upgrades = on,
        "Whether a local session becomes a session of the whole ensemble when its client creates \
         an ephemeral znode. Default: false",
    ),
    boolean(
        "readonlymode.enabled",
        |d, on| d.config.read_only_mode = on,
        "Whether to serve reads without a quorum. Default: false",
    ),
    text(
        "4lw.commands.whitelist",
        "comma-separated four-letter words, or *",
        |d, p| {
            d.config.four_letter_words = four_letter_words(&p.value);
            let is_known =
                |word: &&str| ["", "*"].contains(word) || Word::find(word.as_bytes()).is_some();
            for word in p.value.split(',').map(str::trim).filter(|word| !is_known(word)) {
                let cause = super::values::stray_syntax(word).unwrap_or("there is no such command");
                d.warn(p, &format!("'{word}' has no effect: {cause}"));
            }
            Ok(())
        },
        "Four-letter words to enable besides srvr; * for all",
    ),
    // The audit log.
    boolean(
        "audit.enable",
        |d, on| d.audit_enabled = on,
        "Whether to write changes to an audit log, as JSON lines without values. Default: false",
    ),
    text(
        "audit.file",
        "a file",
        |d, p| directory(&p.value).map(|path| d.audit_file = Some(path)),
        "File of the audit log; not in ZooKeeper. Default: standard error",
    ),
    // The admin server.
    boolean(
        "admin.enableServer",
        |d, on| d.admin_enabled = on,
        "Whether the admin server runs. Default: false, unlike ZooKeeper",
    ),
    text(
        "admin.serverAddress",
        "an IP address or a host name",
        |d, p| address(&p.value).map(|ip| d.admin_host = Some(ip)),
        "Address of the admin server. Default: 127.0.0.1, unlike ZooKeeper",
    ),
    number(
        "admin.serverPort",
        PORT,
        |d, port| d.admin_port = port as u16,
        "Port of the admin server. Default: 8080",
    ),
    boolean(
        "admin.probesOnAllIPs",
        |d, on| d.admin_probes_on_all_ips = on,
        "Whether other machines reach /live and /ready without admin.serverAddress; not in ZooKeeper. \
         Default: false",
    ),
    boolean(
        "admin.snapshot.enabled",
        |d, on| d.config.admin_backups = on,
        "Whether the admin server serves backups. Default: true",
    ),
    number(
        "admin.rateLimiterIntervalInMS",
        COUNT,
        |d, ms| d.config.limits.backups.fill_ms = ms as u64,
        "Minimum milliseconds between two backups by the admin server. Default: 0, unlike ZooKeeper",
    ),
    text(
        "metricsProvider.className",
        "a Java class",
        metrics_provider,
        "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider serves /metrics to Prometheus. \
         Default: off",
    ),
    text(
        "metricsProvider.httpHost",
        "an IP address or a host name",
        |d, p| {
            d.config.is_metrics_address_written = true;
            address(&p.value).map(|ip| d.metrics_address.set_ip(ip))
        },
        "Address for Prometheus. Default: all addresses, but unknown public addresses are refused",
    ),
    number(
        "metricsProvider.httpPort",
        PORT,
        |d, port| d.metrics_address.set_port(port as u16),
        "Port for Prometheus. Default: 7000",
    ),
];

pub(super) const fn boolean(
    key: &'static str,
    set: fn(&mut ConfigDraft, bool),
    about: &'static str,
) -> Setting {
    Setting { key, effect: SettingEffect::Boolean(set), about }
}

const fn number(
    key: &'static str,
    range: NumberRange,
    set: fn(&mut ConfigDraft, i64),
    about: &'static str,
) -> Setting {
    Setting { key, effect: SettingEffect::Number(range, set), about }
}

const fn milliseconds(
    key: &'static str,
    set: fn(&mut ConfigDraft, Duration),
    about: &'static str,
) -> Setting {
    Setting { key, effect: SettingEffect::Milliseconds(set), about }
}

pub(super) const fn text(
    key: &'static str,
    form: &'static str,
    set: fn(&mut ConfigDraft, &Property) -> Result<(), String>,
    about: &'static str,
) -> Setting {
    Setting { key, effect: SettingEffect::Text(form, set), about }
}

fn directory(value: &str) -> Result<PathBuf, String> {
    match value {
        "" => Err("expected a directory".into()),
        // Most likely a comment or quotes, not part of the name.
        _ if value.contains(" #") || value.starts_with(['"', '\'']) => {
            Err("expected a directory".into())
        }
        _ => Ok(PathBuf::from(value)),
    }
}

/// Accepts a host name without resolving it: DNS may not know it yet.
fn host(value: &str) -> Result<String, String> {
    let host = value.trim_matches(['[', ']']);
    if host.is_empty() || host.contains([' ', '\t', '/']) {
        return Err("expected an IP address or a host name".into());
    }
    Ok(host.into())
}

fn address(value: &str) -> Result<IpAddr, String> {
    let host = value.trim_matches(['[', ']']);
    let known = host.parse().ok().or_else(|| {
        let mut found = (host, 0).to_socket_addrs().ok()?;
        found.next().map(|address: SocketAddr| address.ip())
    });
    known.ok_or_else(|| "expected an IP address of this machine, such as 127.0.0.1".into())
}

/// Returns `None`, the default, for -1.
fn session_timeout(milliseconds: i64) -> Option<Duration> {
    u64::try_from(milliseconds).ok().map(Duration::from_millis)
}

fn frame_length_max(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    let length = super::values::number(&property.value, POSITIVE)?;
    if length > FRAME_LENGTH_MAX {
        let text = format!("too large, using the maximum of {FRAME_LENGTH_MAX} bytes");
        draft.warn(property, &text);
    }
    draft.config.frame_length_max = length.min(FRAME_LENGTH_MAX) as usize;
    Ok(())
}

/// Like ZooKeeper, treats everything but `no` as `yes`.
fn force_sync(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.config.force_sync = property.value != "no";
    if draft.config.force_sync && !super::values::boolean(&property.value)? {
        draft.warn(
            property,
            "ignored, writes are still synced: only 'no' disables it, as in ZooKeeper",
        );
    }
    Ok(())
}

/// Like ZooKeeper, treats everything but `yes` as `no`.
fn skip_acl(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    draft.config.skip_acl = property.value == "yes";
    if !draft.config.skip_acl && super::values::boolean(&property.value)? {
        draft.warn(
            property,
            "ignored, access control lists still apply: only 'yes' disables them, as in ZooKeeper",
        );
    }
    Ok(())
}

fn four_letter_words(value: &str) -> FourLetterWords {
    let words = value.split(',').map(str::trim).filter(|word| !word.is_empty());
    let words: Vec<String> = words.map(str::to_string).collect();
    if words.iter().any(|word| word == "*") {
        FourLetterWords::All
    } else {
        FourLetterWords::Listed(words)
    }
}

/// Accepts the classes of ZooKeeper, and warns about others.
fn metrics_provider(draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
    let class = property.value.strip_prefix("org.apache.zookeeper.metrics.");
    draft.metrics_enabled = class == Some("prometheus.PrometheusMetricsProvider");
    let is_off = matches!(class, Some("impl.DefaultMetricsProvider" | "impl.NullMetricsProvider"));
    if !draft.metrics_enabled && !is_off && !property.value.is_empty() {
        draft.warn(
            property,
            "no effect: use org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
        );
    }
    Ok(())
}

fn networks(value: &str) -> Result<Vec<Network>, String> {
    let parse = |text| {
        let expected = || format!("invalid network '{text}': expected ADDRESS/BITS or ADDRESS");
        Network::parse(text).ok_or_else(expected)
    };
    value.split(',').map(str::trim).filter(|text| !text.is_empty()).map(parse).collect()
}
