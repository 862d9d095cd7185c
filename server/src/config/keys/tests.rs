//! Tests of the interpretation of keys.

mod settings_page;

use std::collections::HashSet;

use znodefs_common::properties::parse;
use znodefs_core::zab::ServerId;

use super::*;
use crate::config::client_tls::PortSecurity;
use crate::config::tls::QuorumKeys;
use crate::config::{FourLetterWords, PurgePolicy, ServerConfig};

const REQUIRED: &str = "dataDir=/nonexistent\nclientPort=2181\n";

fn interpreted(text: &str) -> Result<LoadedConfig, ConfigError> {
    interpret("zoo.cfg", &parse("zoo.cfg", text).unwrap())
}

fn load(more: &str) -> Result<LoadedConfig, ConfigError> {
    interpreted(&format!("{REQUIRED}{more}"))
}

#[track_caller]
fn config(more: &str) -> ServerConfig {
    let LoadedConfig { config, warnings } = load(more).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
    config
}

#[test]
fn the_usual_keys_are_applied() {
    let config = config(
        "tickTime=1000\nclientPortAddress=127.0.0.1\nmaxClientCnxns=0\nsnapCount=500\n\
         minSessionTimeout=-1\nmaxSessionTimeout=90000\njute.maxbuffer=0xfffff\n\
         4lw.commands.whitelist=stat, ruok\nforceSync=no\nskipACL=yes\n\
         autopurge.snapRetainCount=1\nautopurge.purgeInterval=24\n\
         zookeeper.DigestAuthenticationProvider.superDigest=super:eA==\n",
    );
    assert_eq!(config.client_address, "127.0.0.1:2181".parse().unwrap());
    assert_eq!(config.session_timeout_min, Duration::from_secs(2));
    assert_eq!(config.session_timeout_max, Duration::from_secs(90));
    assert_eq!(config.frame_length_max, 0xf_ffff);
    assert!(config.four_letter_words.allows("ruok"));
    assert!(!config.force_sync && config.skip_acl);
    let interval = Duration::from_secs(86_400);
    assert_eq!(
        config.purge,
        Some(PurgePolicy { snapshots_kept: 3, interval, ..PurgePolicy::DEFAULT })
    );
    assert_eq!(config.authentication.super_digest.as_deref(), Some("super:eA=="));
}

#[test]
fn special_numbers_mean_the_same_as_in_zookeeper() {
    let unlimited = config("maxClientCnxns=-1\nmaxCnxns=-1\n");
    assert_eq!((unlimited.connections_per_address_max, unlimited.connections_max), (0, 0));
    let small = config("snapCount=0\nglobalOutstandingLimit=0\njute.maxbuffer=100\n");
    assert_eq!((small.snapshot_txns, small.outstanding_max, small.frame_length_max), (2, 1, 100));
    let default = config("");
    let unset = config("clientPortListenBacklog=-1\nminSessionTimeout=-1\nmaxSessionTimeout=-1\n");
    assert_eq!(unset.listen_backlog, default.listen_backlog);
    assert_eq!(unset.session_timeout_max, default.session_timeout_max);
    assert_eq!(config("electionPortBindRetry=0\n").bind_retries, None);
    let large = load("jute.maxbuffer=0x7fffffff\n").unwrap();
    assert_eq!(large.config.frame_length_max, 32 << 20);
    assert!(large.warnings[0].contains("33554432"), "{:?}", large.warnings);
}

#[test]
fn the_interval_of_purges_may_have_a_unit() {
    let purge =
        |value: &str| load(&format!("autopurge.purgeInterval={value}\n")).map(|it| it.config.purge);
    for (value, seconds) in
        [("2000ms", 2), ("30S", 30), ("30m", 1800), ("2h", 7200), ("1d", 86_400)]
    {
        assert_eq!(purge(value).unwrap().unwrap().interval, Duration::from_secs(seconds));
    }
    assert_eq!([purge("0m").unwrap(), purge("-1d").unwrap()], [None, None]);
    for value in ["", "m", "1.5h", "30 m", "1w", "1h30m"] {
        assert!(purge(value).unwrap_err().to_string().contains("ms, s, m, h or d"), "{value}");
    }
}

#[test]
fn the_own_server_line_may_name_the_address_for_tls() {
    let start = "dataDir=/nonexistent\nssl.keyStore.location=/k\nssl.trustStore.location=/t\n";
    let load =
        |rest: &str| interpreted(&format!("{start}server.1=h:1:2;{rest}")).map(|it| it.config);
    assert_eq!(load("3;4").unwrap().client_ports(), (3, 4));
    assert_eq!(load(";4").unwrap().client_ports(), (-1, 4));
    for rest in [";127.0.0.1:4\nsecureClientPort=4", ";4\nsecureClientPortAddress=127.0.0.1"] {
        assert_eq!(load(rest).unwrap().client_address, "127.0.0.1:4".parse().unwrap());
    }
    let message = load("3;4\nsecureClientPort=5").unwrap_err().to_string();
    assert!(message.contains("secureClientPort is 5, but server.1 has the port 4"), "{message}");
}

#[test]
fn purging_uses_the_default_unless_it_is_configured() {
    for off in ["0", "-1"] {
        assert_eq!(config(&format!("autopurge.purgeInterval={off}\n")).purge, None);
    }
    let default = ServerConfig::zookeeper_defaults().purge;
    assert_eq!(config("").purge, default);
    let more = config("autopurge.snapRetainCount=7\n").purge;
    assert_eq!(more, default.map(|policy| PurgePolicy { snapshots_kept: 7, ..policy }));
}

#[test]
fn snapshot_limits_default_to_the_size_of_the_tree() {
    let limits = |more: &str| {
        let config = config(more);
        (config.snapshot_txns, config.snapshot_log_bytes)
    };
    assert_eq!(limits(""), (0, 0));
    assert_eq!(limits("snapCount=500\n"), (500, 0));
    assert_eq!(limits("snapSizeLimitInKb=8\n"), (0, 8 << 10));
    assert_eq!(limits("snapSizeLimitInKb=-1\n"), (100_000, u64::MAX), "a log must have a limit");
    assert_eq!(limits("snapSizeLimitInKb=0\nsnapCount=500\n"), (500, u64::MAX));
}

#[test]
fn srvr_is_always_enabled() {
    for whitelist in ["", "4lw.commands.whitelist=ruok, mntr\n", "4lw.commands.whitelist=\n"] {
        assert!(config(whitelist).four_letter_words.allows("srvr"), "{whitelist}");
    }
    let some = config("4lw.commands.whitelist= ruok ,mntr,\n").four_letter_words;
    assert!(some.allows("ruok") && some.allows("mntr") && !some.allows("dump"));
    let all = config("4lw.commands.whitelist=*\n").four_letter_words;
    assert_eq!(all, FourLetterWords::All);
    // Clients of a read-only replica use it to find a writable one.
    assert!(config("readonlymode.enabled=true\n").four_letter_words.allows("isro"));
    assert!(!config("").four_letter_words.allows("isro"));
}

#[test]
fn only_the_exact_values_of_zookeeper_disable_acls_and_syncs() {
    for (line, advice) in [
        ("skipACL=true\n", "access control lists still apply"),
        ("forceSync=false\n", "writes are still synced"),
    ] {
        let LoadedConfig { config, warnings } = load(line).unwrap();
        assert!(!config.skip_acl && config.force_sync, "{line}");
        assert!(warnings[0].contains(advice), "{warnings:?}");
    }
    let off = config("skipACL=no\nforceSync=yes\n");
    assert!(!off.skip_acl && off.force_sync);
}

#[test]
fn unsupported_security_settings_are_rejected() {
    for line in [
        "ssl.context.supplier.class=org.example.Supplier",
        "authProvider.1=com.example.OwnProvider",
        "quorum.auth.enableSasl=true",
        "quorum.auth.serverRequireSasl=TRUE",
        "admin.forceHttps=true",
        "metricsProvider.httpsPort=7443",
        "metricsProvider.ssl.need.client.auth=true",
        "ssl.server.trustStore.location=/t.pem",
        "ssl.quorum.server.trustStore.location=/t.pem",
        "ssl.quorum.client.keyStore.location=/k.pem",
        "throttled_op_wait_time=100",
        "connectionMaxTokens=10",
        "security.auth_to_local=RULE:[1:$1]",
    ] {
        let message = load(line).expect_err(line).to_string();
        assert!(message.starts_with(&format!("zoo.cfg:3: {line}: ")), "{message}");
        let is_helpful = ["remove", "use ", "not supported"].map(|hint| message.contains(hint));
        assert!(is_helpful.contains(&true), "{message}");
    }
}

#[test]
fn clients_with_tls_have_a_port_of_their_own_or_share_one() {
    let stores = "zookeeper.ssl.keyStore.location=/k.pem\nssl.trustStore.location=/t.pem\n";
    assert!(config(stores).client_tls.is_none());

    let both = config(&format!("{stores}secureClientPort=2281\nsecureClientPortAddress=::1\n"));
    assert_eq!(
        (both.client_ports(), both.client_port_security()),
        ((2181, 2281), PortSecurity::Plain)
    );
    assert_eq!(both.client_tls.unwrap().secure_address.unwrap().host, "::1");

    let shared = config(&format!("{stores}client.portUnification=true\n"));
    assert_eq!(
        (shared.client_ports(), shared.client_port_security()),
        ((2181, -1), PortSecurity::Either)
    );

    let text = format!("dataDir=/nonexistent\nsecureClientPort=2281\n{stores}");
    let only = interpreted(&text).unwrap().config;
    assert_eq!((only.client_ports(), only.client_port_security()), ((-1, 2281), PortSecurity::Tls));

    let message = load("secureClientPort=2281\n").unwrap_err().to_string();
    assert!(message.contains("missing key ssl.trustStore.location"), "{message}");
    let message = load(&format!("{stores}secureClientPort=2181\n")).unwrap_err().to_string();
    assert!(message.contains("client.portUnification=true"), "{message}");
}

#[test]
fn metrics_are_served_as_configured_for_zookeeper() {
    let class = "metricsProvider.className=org.apache.zookeeper.metrics";
    let on = format!("{class}.prometheus.PrometheusMetricsProvider\n");
    let address = |text: &str| config(text).metrics_address.map(|address| address.to_string());
    assert_eq!(address(&on).as_deref(), Some("0.0.0.0:7000"));
    let local = format!("{on}metricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort=7001\n");
    assert_eq!(address(&local).as_deref(), Some("127.0.0.1:7001"));
    assert_eq!(address(&format!("{class}.impl.DefaultMetricsProvider\n")), None);

    let LoadedConfig { config, warnings } = load("metricsProvider.className=a.B\n").unwrap();
    assert!(config.metrics_address.is_none() && warnings[0].contains("no effect"), "{warnings:?}");
}

#[test]
fn disabled_security_settings_are_accepted() {
    config(
        "secureClientPort=-1\nclient.portUnification=false\nssl.clientAuth=none\n\
         sessionRequireClientSASLAuth=false\nallowSaslFailedClients=true\nenforce.auth.enabled=False\n\
         quorum.auth.enableSasl=false\nquorum.auth.learner.loginContext=QuorumLearner\n\
         audit.enable=false\nadmin.forceHttps=false\nDigestAuthenticationProvider.enabled=true\n\
         DigestAuthenticationProvider.digestAlg=SHA1\nadmin.snapshot.enabled=true\n",
    );
}

#[test]
fn clients_must_use_one_of_the_enforced_schemes() {
    let required = |more: &str| config(more).authentication.required;
    assert_eq!(required("enforce.auth.schemes=digest\n"), None);
    let some = required("enforce.auth.enabled=true\nenforce.auth.schemes= ip ,digest\n").unwrap();
    assert!(some.contains("ip") && some.contains("digest") && !some.contains("ensemble"));
    for (lines, reason) in [
        ("enforce.auth.enabled=true\n", "add the schemes"),
        ("enforce.auth.enabled=true\nenforce.auth.schemes=sasl\n", "'sasl' is not enabled"),
    ] {
        let message = load(lines).unwrap_err().to_string();
        assert!(message.starts_with("zoo.cfg: enforce.auth.schemes: "), "{message}");
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn sasl_needs_a_file_with_the_users() {
    let jaas = "java.security.auth.login.config=/jaas.conf\n";
    let found = config(&format!(
        "{jaas}sasl.serverconfig=Zoo\nsuperUser=admin\nsuperUser.1=root\n\
         authProvider.sasl=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
    ));
    let sasl = found.sasl.unwrap();
    assert_eq!((sasl.file.to_str(), sasl.section.as_str()), (Some("/jaas.conf"), "Zoo"));
    assert_eq!(found.authentication.sasl_superusers, ["admin", "root"]);
    for key in ["sessionRequireClientSASLAuth=true", "requireClientAuthScheme=sasl"] {
        assert!(config(&format!("{jaas}{key}\n")).authentication.requires_sasl());
        let message = load(key).unwrap_err().to_string();
        assert!(message.contains("'sasl' is not enabled"), "{message}");
    }
    let provider = "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
    let message = load(provider).unwrap_err().to_string();
    assert!(message.starts_with("zoo.cfg: java.security.auth.login.config: missing"), "{message}");
}

#[test]
fn providers_enable_their_schemes() {
    let schemes = |more: &str| config(more).authentication.schemes;
    assert!(!schemes("DigestAuthenticationProvider.enabled=false\n").contains("digest"));
    let digest = "authProvider.1=org.apache.zookeeper.server.auth.DigestAuthenticationProvider\n";
    let both = format!("DigestAuthenticationProvider.enabled=false\n{digest}");
    assert!(schemes(&both).contains("digest"));
    assert!(schemes("zookeeper.ensembleAuthName=a, b\n").contains("ensemble"));
    assert_eq!(config("ensembleAuthName=a, b\n").authentication.ensemble_names, ["a", "b"]);
}

#[test]
fn tuning_keys_are_silent_and_other_ignored_keys_warn() {
    let text =
        "tickTim=5\nfips-mode=true\ncommitLogCount=500\njvm.pause.monitor=true\nticktime=5\n";
    assert_eq!(
        load(text).unwrap().warnings,
        [
            "zoo.cfg:3: tickTim: unknown key, ignored",
            "zoo.cfg:4: fips-mode: no effect: the cryptography is not FIPS-certified",
            "zoo.cfg:7: ticktime: unknown key, ignored; did you mean tickTime?",
        ]
    );
}

#[test]
fn the_last_value_of_a_repeated_key_wins() {
    let LoadedConfig { config, warnings } =
        load("tickTime=1000\nzookeeper.tickTime=5000\n").unwrap();
    assert_eq!(config.tick, Duration::from_secs(5));
    assert_eq!(warnings, ["zoo.cfg:4: zookeeper.tickTime: overrides the value on line 3"]);
}

#[test]
fn errors_name_the_line_key_value_and_expected_form() {
    for (line, expected) in [
        ("tickTime=abc", "expected a number of milliseconds"),
        ("tickTime=0", "expected a number of milliseconds"),
        ("tickTime=2000 # ms", "put the comment on its own line"),
        ("dataLogDir=/log # fast disk", "put the comment on its own line"),
        ("dataLogDir=\"/log\"", "remove the quotes"),
        ("tickTime='2000'", "remove the quotes"),
        ("maxClientCnxns=many", "expected an integer"),
        ("clientPort=70000", "expected an integer from 0 to 65535"),
        ("clientPortAddress=not an address", "expected an IP address"),
        ("standaloneEnabled=maybe", "expected true or false"),
        ("electionAlg=0", "expected 3"),
        ("peerType=king", "expected participant or observer"),
        ("server.x=h:1:2", "expected a number from 0 to 255"),
        ("server.1=h", "expected HOST:QUORUM_PORT"),
        ("server.1=h:1:1", "expected a separate port"),
        ("admittedNetworks=192.0.2.0/24,192.0.2.0/33", "invalid network '192.0.2.0/33'"),
        ("jute.maxbuffer=-1", "expected an integer from 1"),
    ] {
        let message = load(line).unwrap_err().to_string();
        let place = format!("zoo.cfg:3: {line}: ");
        assert!(message.starts_with(&place) && message.contains(expected), "{message}");
    }
    let twice = load("server.1=h:1:2\nserver.01=h:1:2\n").unwrap_err().to_string();
    assert!(twice.contains("zoo.cfg:4") && twice.contains("duplicate server ID 1"), "{twice}");
}

#[test]
fn the_last_of_repeated_server_lines_counts() {
    let LoadedConfig { config, warnings } = load("server.1=old\nserver.1=new:1:2\n").unwrap();
    let [member] = &config.members[..] else { panic!("{:?}", config.members) };
    assert_eq!(member.addresses, [("new".into(), 1, 2)]);
    assert_eq!(warnings, ["zoo.cfg:4: server.1: overrides the value on line 3"]);
}

#[test]
fn errors_do_not_show_secrets() {
    for line in ["ssl.context.password=secret", "DigestAuthenticationProvider.superDigest=secret"] {
        let message = load(line).unwrap_err().to_string();
        assert!(!message.contains("secret") && message.contains("zoo.cfg:3"), "{message}");
    }
}

#[test]
fn missing_keys_and_contradictions_are_named() {
    let error = |text: &str| interpreted(text).unwrap_err().to_string();
    assert!(error("clientPort=1").starts_with("zoo.cfg: missing key dataDir"));
    assert!(error("dataDir=/d").starts_with("zoo.cfg: missing key clientPort"));
    let misspelled = error("datadir=/d\nclientPort=1");
    assert!(
        misspelled.contains("line 1 has 'datadir', but keys are case-sensitive"),
        "{misspelled}"
    );
    let message = load("minSessionTimeout=50000\nmaxSessionTimeout=4000\n").unwrap_err();
    assert!(message.to_string().contains("minSessionTimeout (50000 ms)"), "{message}");
}

#[test]
fn a_secret_and_certificates_cannot_be_combined() {
    let tls = config("quorum.secretFile=/s\n").quorum_tls.unwrap();
    assert!(matches!(tls.keys, QuorumKeys::Secret(file) if file.path == *"/s"));
    assert!(tls.dials && !tls.accepts_plaintext);
    let more = "quorum.secretFile=/s\nquorum.secretRequired=false\n";
    assert!(config(more).quorum_tls.unwrap().accepts_plaintext);
    let both = "quorum.secretFile=/s\nsslQuorum=true\nssl.quorum.keyStore.location=/k\n\
                ssl.quorum.trustStore.location=/t\n";
    assert!(load(both).unwrap_err().to_string().contains("cannot be combined"));
}

#[test]
fn observers_need_voters() {
    for lines in ["server.1=h:1:2:observer\n", "server.1=h:1:2:observer\nserver.2=i:1:2:observer\n"]
    {
        let message = load(lines).unwrap_err().to_string();
        assert!(message.contains("all members are observers"), "{message}");
    }
}

#[test]
fn a_standalone_member_needs_no_myid() {
    let config = config("server.4=localhost:2888:3888\n");
    assert_eq!(config.server_id, ServerId(4));
    assert!(!config.is_member());
    let message = load("standaloneEnabled=false\nserver.4=h:1:2\n").unwrap_err().to_string();
    assert!(message.contains("myid: no such file"), "{message}");
}

#[test]
fn the_narrower_of_two_client_addresses_wins() {
    let address = |text: &str| {
        let config = interpreted(&format!("dataDir=/nonexistent\n{text}")).unwrap().config;
        (config.client_host, config.client_address.to_string())
    };
    let known = |text: &str| (None, text.to_string());
    assert_eq!(address("clientPort=1"), known("0.0.0.0:1"));
    assert_eq!(address("clientPort=1\nclientPortAddress=[::1]"), known("[::1]:1"));
    assert_eq!(address("server.1=h:2:3;1"), known("0.0.0.0:1"));
    assert_eq!(address("server.1=h:2:3;127.0.0.1:1"), known("127.0.0.1:1"));
    assert_eq!(address("clientPort=1\nserver.1=h:2:3;127.0.0.1:1"), known("127.0.0.1:1"));
    assert_eq!(address("clientPort=1\nclientPortAddress=::1\nserver.1=h:2:3;1"), known("[::1]:1"));
    // A host name never means all addresses.
    let named = (Some("zoo1".to_string()), "127.0.0.1:1".to_string());
    assert_eq!(address("clientPort=1\nclientPortAddress=zoo1"), named);
    assert_eq!(address("server.1=h:2:3;zoo1:1"), named);
}

#[test]
fn every_key_has_one_entry_and_a_description() {
    let mut keys = HashSet::new();
    for setting in implemented().chain(UNSUPPORTED) {
        let Setting { key, about, .. } = setting;
        assert!(keys.insert(key), "{key} is listed twice");
        assert!(!about.is_empty() && !about.ends_with('.') && !about.contains('\n'), "{key}");
        assert!(Setting::find(key).unwrap().key == *key, "{key} is shadowed by another entry");
    }
}

#[test]
fn one_key_does_not_cancel_the_login_that_another_requires() {
    for lines in [
        "sessionRequireClientSASLAuth=true\nrequireClientAuthScheme=none",
        "sessionRequireClientSASLAuth=true\nrequireClientAuthScheme=digest",
        "requireClientAuthScheme=sasl\nsessionRequireClientSASLAuth=false",
    ] {
        let config = config(&format!("java.security.auth.login.config=/jaas.conf\n{lines}"));
        assert!(config.authentication.requires_sasl(), "{lines}");
    }
}

#[test]
fn a_standalone_replica_always_upgrades_local_sessions() {
    assert!(config("localSessionsEnabled=true\n").local_session_upgrades);
}

#[test]
fn the_lower_limit_on_requests_applies() {
    for (throttle, limit) in [(0, 50), (7, 7), (90, 50)] {
        let lines =
            format!("request_throttle_max_requests={throttle}\nglobalOutstandingLimit=50\n");
        assert_eq!(config(&lines).outstanding_max, limit);
    }
}
