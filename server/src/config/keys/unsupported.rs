//! ZooKeeper's keys that have no effect here.
//!
//! A key is rejected if ignoring it would admit clients that the operator means to keep out, or
//! change how replicas vote. It causes a warning if the operator may rely on its effect. Others are
//! ignored silently.

use super::{Setting, SettingEffect};

const OFF: &[&str] = &["", "false", "no", "none"];
const OFF_NUMBER: &[&str] = &["", "0", "-1"];
const NEVER: &[&str] = &[""];

const NO_QUORUM_SASL: &str = "SASL between replicas is not supported; use sslQuorum=true instead";
const NO_ADMIN_TLS: &str = "TLS for the admin server is not supported; remove the line, and \
                            keep admin.serverAddress=127.0.0.1";
const NO_METRICS_TLS: &str = "TLS for metrics is not supported; remove the line, and restrict \
                              metricsProvider.httpHost";
const ONE_QUORUM_STORE: &str = "not supported; use ssl.quorum.keyStore.location and \
                                ssl.quorum.trustStore.location, which apply in both directions";
const NO_WAIT_LIMIT: &str =
    "not supported; use globalOutstandingLimit, which delays requests instead";
const NO_SYNC_LIMIT: &str = "no effect: the leader synchronizes all learners at the same time";

/// The keys that have no effect, by subject.
pub(super) static UNSUPPORTED: &[Setting] = &[
    // Client connections and authentication.
    ignored("ssl.quorum.allowReverseDnsLookup", "Whether certificates may match a looked-up name"),
    ignored("ssl.quorum.handshakeDetectionTimeoutMillis", "Time to tell TLS from plain text"),
    rejected(
        "ssl.quorum.client.keyStore.*",
        NEVER,
        ONE_QUORUM_STORE,
        "Key for outgoing connections",
    ),
    rejected(
        "ssl.quorum.server.trustStore.*",
        NEVER,
        ONE_QUORUM_STORE,
        "Authorities for incoming connections",
    ),
    rejected("ssl.quorum.*", NEVER, "not supported", "Other details of TLS between replicas"),
    ignored("ssl.allowReverseDnsLookup", "Whether certificates may match a looked-up name"),
    ignored("ssl.handshakeDetectionTimeoutMillis", "Time to tell TLS from plain text"),
    ignored("ssl.sslProvider", "Java's implementation of TLS"),
    ignored("ssl.tcnative.*", "Details of OpenSSL in Java"),
    ignored("ssl.client.keyStore.*", "Key of the Java client"),
    rejected(
        "ssl.server.trustStore.*",
        NEVER,
        "not supported; use ssl.trustStore.location, with which a replica verifies its clients",
        "Authorities with which a server verifies its clients",
    ),
    rejected("ssl.*", NEVER, "not supported", "Other details of TLS for clients"),
    warned(
        "fips-mode",
        OFF,
        "no effect: the cryptography is not FIPS-certified",
        "FIPS compliance",
    ),
    warned(
        "IPAuthenticationProvider.usexforwardedfor",
        OFF,
        "no effect: the scheme ip uses the connection's address",
        "Whether the scheme ip trusts X-Forwarded-For",
    ),
    rejected(
        "X509AuthenticationProvider.clientCertIdType",
        &["", "SUBJECT"],
        "the identity of a client is the subject of its certificate; remove the line",
        "Part of a client's certificate that is its identity",
    ),
    ignored(
        "X509AuthenticationProvider.clientCertIdSan*",
        "Which of a certificate's other names is the identity",
    ),
    warned(
        "letAnySaslUserDoX",
        NEVER,
        "no effect: access control lists apply to each SASL user alone",
        "User in access control lists who stands for all SASL users",
    ),
    ignored("kerberos.*", "Names of Kerberos principals"),
    ignored("jaasLoginRenew", "Time between two Kerberos logins"),
    ignored("sasl.*", "Details of SASL"),
    rejected(
        "security.auth_to_local",
        &["", "DEFAULT"],
        "rules are not supported; remove the line, and name complete principals in access control lists",
        "Kerberos names of local users",
    ),
    // Authentication and votes of replicas.
    rejected(
        "quorum.auth.enableSasl",
        OFF,
        NO_QUORUM_SASL,
        "Whether replicas may log in with SASL",
    ),
    rejected(
        "quorum.auth.learnerRequireSasl",
        OFF,
        NO_QUORUM_SASL,
        "Whether learners require SASL",
    ),
    rejected("quorum.auth.serverRequireSasl", OFF, NO_QUORUM_SASL, "Whether leaders require SASL"),
    ignored("quorum.auth.*", "Details of SASL between replicas"),
    rejected(
        "oraclePath",
        NEVER,
        "the oracle for two replicas is not supported; use three voters",
        "File that decides elections between two replicas",
    ),
    // Auditing, metrics and the admin server.
    ignored("audit.*", "Java class that writes the audit log"),
    rejected(
        "metricsProvider.httpsPort",
        &["", "-1"],
        NO_METRICS_TLS,
        "Port for Prometheus with TLS",
    ),
    rejected("metricsProvider.ssl.*", OFF, NO_METRICS_TLS, "Keys and checks of that port"),
    ignored("metricsProvider.*", "Other details of the exported metrics"),
    rejected("admin.forceHttps", OFF, NO_ADMIN_TLS, "Whether the admin server needs TLS"),
    rejected(
        "admin.needClientAuth",
        OFF,
        NO_ADMIN_TLS,
        "Whether administrators need a certificate",
    ),
    warned(
        "admin.portUnification",
        OFF,
        "no effect: TLS for the admin server is not supported",
        "Whether the admin server accepts TLS as well",
    ),
    ignored("admin.restore.enabled", "Whether the admin server accepts restores; it never does"),
    warned(
        "admin.commandURL",
        &["", "/commands"],
        "no effect: the commands are at /commands",
        "Path of the admin commands",
    ),
    ignored("admin.*", "Other details of the admin server"),
    ignored("fsync.warningthresholdms", "Duration of a disk write that causes a warning"),
    ignored("jvm.*", "Pauses of the Java virtual machine"),
    ignored("messageTracker.*", "Messages kept for debugging"),
    ignored("traceFile", "File with all requests"),
    // Clients.
    ignored("clientTcpKeepAlive", "Whether idle client connections are probed; they always are"),
    // ZooKeeper's guide has these names in its headings, but ZooKeeper reads only the other ones.
    rejected(
        "connectionMaxTokens",
        OFF_NUMBER,
        "use connection_throttle_tokens",
        "Connections accepted at once",
    ),
    rejected(
        "connectionTokenFill*",
        NEVER,
        "use connection_throttle_fill_count and connection_throttle_fill_time",
        "Rate of new connections",
    ),
    rejected(
        "requestThrottleLimit",
        OFF_NUMBER,
        "use request_throttle_max_requests",
        "Requests in progress",
    ),
    rejected(
        "outstandingHandshake.limit",
        OFF_NUMBER,
        "use netty.server.outstandingHandshake.limit",
        "TLS handshakes in progress",
    ),
    warned(
        "connection*",
        NEVER,
        "no effect: each connection needs one token, and none is dropped at random",
        "Weights and random drops of the connection throttle",
    ),
    ignored("request*", "Details of the request throttle"),
    rejected(
        "throttledOpWaitTime",
        OFF_NUMBER,
        NO_WAIT_LIMIT,
        "Wait after which a request is rejected",
    ),
    rejected(
        "throttled_op_wait_time",
        OFF_NUMBER,
        NO_WAIT_LIMIT,
        "Wait after which a request is rejected",
    ),
    warned(
        "largeRequest*",
        OFF_NUMBER,
        "no effect: maxClientBufferBytes limits the memory for large requests",
        "Memory for large requests in progress",
    ),
    warned(
        "netty.server.earlyDropSecureConnectionHandshakes",
        OFF,
        "no effect: use netty.server.outstandingHandshake.limit",
        "Whether to reject TLS handshakes while the server starts",
    ),
    ignored("advancedFlowControlEnabled", "Flow control of Netty"),
    ignored("serverCnxnFactory", "Java class that accepts clients"),
    ignored("clientCnxnSocket", "Java class of the client"),
    ignored("hostProvider.*", "How the Java client finds servers in DNS"),
    ignored("shuffleDnsResponse", "Whether the Java client tries a name's addresses at random"),
    ignored("netty.*", "Details of Netty"),
    ignored("nio.*", "Threads for client connections"),
    ignored("jute.maxbuffer.extrasize", "Space for data that the server adds to a request"),
    ignored("intBufferStartingSizeBytes", "First size of a buffer"),
    ignored("maxResponseCacheSize", "Cached answers to getData"),
    ignored("maxGetChildrenResponseCacheSize", "Cached answers to getChildren"),
    ignored("enableEagerACLCheck", "Whether followers check access control lists as well"),
    ignored("watch*", "Storage of watches"),
    ignored("maxInProcessingDeadWatchers", "Removed watches awaiting cleanup"),
    ignored("bitHashCacheSize", "Cache for watches"),
    ignored("pathStats.*", "Counters for each path"),
    // The ensemble.
    ignored("observerMasterPort", "Port at which followers serve observers; the leader does here"),
    ignored("observer.*", "Delays before an observer reconnects"),
    ignored("syncEnabled", "Whether observers write to disk; they always do"),
    ignored(
        "connectToLearnerMasterLimit",
        "Ticks to connect to the leader; initLimit includes them",
    ),
    ignored("cnxTimeout", "Milliseconds to connect for an election; always 2000"),
    ignored("quorumCnxnTimeoutMs", "Silence after which an election connection ends"),
    ignored("tcpKeepAlive", "Whether idle connections of replicas are probed; they always are"),
    ignored("fastleader.*", "Time between two notifications of an election"),
    ignored("maxTimeToWaitForEpoch", "Milliseconds that a new leader waits for voters"),
    warned("maxConcurrent*", NEVER, NO_SYNC_LIMIT, "Snapshots and logs sent at once"),
    warned("leader.maxConcurrent*", NEVER, NO_SYNC_LIMIT, "Snapshots and logs sent at once"),
    ignored("leader.*", "Details of the leader"),
    ignored("learner.*", "Details of followers and observers"),
    ignored("follower.*", "Details of followers"),
    ignored(
        "forward_learner_requests_to_commit_processor_disabled",
        "Path of requests in the leader",
    ),
    ignored("quorum.cnxn.threads.size", "Threads for connections of replicas"),
    ignored("multiAddress.*", "Whether a server.N line may have several addresses; always allowed"),
    ignored("test.allowDiscontinuousProposals", "Whether ZooKeeper's tests may skip zxids"),
    ignored("commitProcessor.*", "Threads and batches of the commit processor"),
    // The disk.
    warned(
        "db.autocreate",
        OFF,
        "no effect: an empty replica votes only in a new ensemble; see --initialize",
        "Whether a replica that lost its data votes",
    ),
    ignored("commitLogCount", "Transactions kept in memory for followers"),
    ignored("txnLogSizeLimitInKb", "Length of a log file"),
    ignored("flushDelay", "Milliseconds that a write waits to be batched"),
    ignored("maxWriteQueuePollTime", "Idle milliseconds that end this wait"),
    ignored("maxBatchSize", "Transactions in one disk write"),
    ignored("snapshot.*", "Compression and checks of snapshots"),
    ignored("digest.enabled", "Whether the tree has a checksum"),
    ignored("serializeLastProcessedZxid.enabled", "Whether a snapshot contains its zxid"),
    ignored("closeSessionTxn.enabled", "Whether the end of a session lists its ephemerals"),
    ignored("skipNullData", "Whether snapshots omit empty values"),
    // Znodes.
    ignored("emulate353TTLNodes", "Whether to encode TTL znodes like ZooKeeper 3.5.3"),
    warned(
        "znode.container.maxPerMinute",
        NEVER,
        "no effect: containers are deleted in slices between other requests",
        "Containers deleted in a minute",
    ),
];

const fn ignored(key: &'static str, about: &'static str) -> Setting {
    Setting { key, effect: SettingEffect::Ignored, about }
}

const fn warned(
    key: &'static str,
    harmless: &'static [&'static str],
    advice: &'static str,
    about: &'static str,
) -> Setting {
    Setting { key, effect: SettingEffect::Warned { harmless, advice }, about }
}

const fn rejected(
    key: &'static str,
    harmless: &'static [&'static str],
    reason: &'static str,
    about: &'static str,
) -> Setting {
    Setting { key, effect: SettingEffect::Rejected { harmless, reason }, about }
}
