//! TLS between real replicas: it carries all traffic, excludes others, and certificates can be
//! replaced without a restart.

use std::path::Path;
use std::time::Duration;

use tokio::runtime::Runtime;
use znodefs::client::Operations;
use znodefs_tests::certificates::{quorum_settings, replace};
use znodefs_tests::{Authority, Directory, Ensemble, Process, Shell, binary, wait_until};

use crate::load::{Load, assert_nothing_is_lost, client_of, create};
use crate::membership::reconfig;

const LIMIT: Duration = Duration::from_secs(40);

/// Writes the key and trust stores of a member, and returns its settings.
fn store(directory: &Path, id: u8, signer: &Authority, trusted: &[&Authority]) -> String {
    quorum_settings(directory, id, "127.0.0.1", signer, trusted)
}

#[test]
fn an_ensemble_with_tls_survives_a_failover() {
    let directory = Directory::new();
    let authority = Authority::new("authority");
    let mut ensemble = Ensemble::configure(3, 1, "snapCount=500\n");
    for id in ensemble.ids() {
        ensemble.set_settings(id, &store(&directory, id, &authority, &[&authority]));
        ensemble.start_member(id);
    }
    ensemble.ids().into_iter().for_each(|id| ensemble.wait_until_serving(id));
    let runtime = Runtime::new().expect("a runtime");
    let load = Load::start(&runtime, &ensemble, 8);
    for _ in 0..2 {
        load.wait_for(200);
        let leader = ensemble.leader();
        ensemble.kill(leader);
        load.wait_for(200);
        // It returns empty, so that a snapshot is sent with TLS too.
        ensemble.wipe(leader);
        ensemble.start_member(leader);
        ensemble.wait_until_serving(leader);
    }
    let report = load.stop(&runtime);
    assert_nothing_is_lost(&runtime, &ensemble, &report);
}

#[test]
fn only_replicas_with_a_certificate_can_join_an_ensemble_with_tls() {
    let directory = Directory::new();
    let (authority, foreign) = (Authority::new("authority"), Authority::new("foreign"));
    let mut ensemble = Ensemble::configure(4, 0, &reconfig::settings());
    for id in 1..=4 {
        let signer = if id == 4 { &foreign } else { &authority };
        ensemble.set_settings(id, &store(&directory, id, signer, &[&authority]));
    }
    ensemble.start_member_knowing(1, &[1], &[]);
    ensemble.wait_until_serving(1);
    for id in [2, 3] {
        ensemble.start_member_knowing(id, &[1, id], &[]);
        let line = ensemble.line(id).to_string();
        reconfig::znode(&ensemble.address(1), &["reconfig", "--add", &line]).ok();
    }
    ensemble.start_member_knowing(4, &[1, 2, 3, 4], &[]);
    wait_until("members log why they reject 4", LIMIT, || {
        let said = "the peer's certificate is not signed by a trusted authority";
        (1..=3).any(|id| ensemble.log_text(id).contains(said))
    });
    let line = ensemble.line(4).to_string();
    let replacing = ["reconfig", "--remove", "2,3", "--add", &line, "--wait", "0"];
    reconfig::znode(&ensemble.address(1), &replacing).fails("waiting for server.4");
    // The links of the new members are sufficient for a failover.
    ensemble.kill(1);
    let runtime = Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = client_of(&format!("{},{}", ensemble.address(2), ensemble.address(3))).await;
        create(&client, "/after", b"").await.expect("two of three");
    });
    assert!(!ensemble.is_serving(4));
}

/// Starts two members and a third one that must be rejected. Checks the messages in all logs.
#[track_caller]
fn stranger_is_refused(settings_of: impl Fn(u8) -> String, by_members: &str, by_stranger: &str) {
    let mut ensemble = Ensemble::configure(3, 0, "");
    for id in 1..=3 {
        ensemble.set_settings(id, &settings_of(id));
        ensemble.start_member_with(id, if id < 3 { &["--initialize"] } else { &[] });
    }
    ensemble.wait_until_serving(1);
    ensemble.wait_until_serving(2);
    wait_until("both sides log the reason", LIMIT, || {
        ensemble.log_text(3).contains(by_stranger)
            && (1..=2).all(|id| ensemble.log_text(id).contains(by_members))
    });
    // It retries many times a second.
    let runtime = Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = client_of(&ensemble.address(1)).await;
        for number in 0..200 {
            create(&client, &format!("/without-it-{number}"), b"").await.expect("a create");
        }
    });
    znodefs_tests::deadline::pause(Duration::from_secs(2));
    assert!(!ensemble.is_serving(3));
    for (id, words) in [(1, by_members), (2, by_members), (3, by_stranger)] {
        // The report of a waiting member repeats the reason every ten seconds.
        let is_rejection =
            |line: &&str| line.contains(words) && !line.contains("not serving clients");
        let said = ensemble.log_text(id).lines().filter(is_rejection).count();
        // Once for each port and peer.
        assert!(said <= 4, "member {id} logged it {said} times");
    }
}

#[test]
fn a_replica_without_tls_is_rejected_with_the_reason() {
    let directory = Directory::new();
    let authority = Authority::new("authority");
    let settings = |id| match id {
        3 => String::new(),
        _ => store(&directory, id, &authority, &[&authority]),
    };
    stranger_is_refused(settings, "the peer does not use TLS", "TLS is required");
}

#[test]
fn a_single_replica_with_tls_is_rejected_with_the_reason() {
    let directory = Directory::new();
    let authority = Authority::new("authority");
    let settings = |id| match id {
        3 => store(&directory, id, &authority, &[&authority]),
        _ => String::new(),
    };
    stranger_is_refused(settings, "the peer uses TLS", "the peer does not use TLS");
}

#[test]
fn a_certificate_of_an_unknown_authority_is_rejected_with_the_reason() {
    let directory = Directory::new();
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let settings = |id| match id {
        // The member trusts the others, but that is not sufficient.
        3 => store(&directory, id, &theirs, &[&ours, &theirs]),
        _ => store(&directory, id, &ours, &[&ours]),
    };
    stranger_is_refused(
        settings,
        "the peer's certificate is not signed by a trusted authority",
        "the peer does not trust the authority that signed this replica's certificate",
    );
}

#[test]
fn the_authority_can_be_replaced_without_a_restart() {
    let directory = Directory::new();
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let mut ensemble = Ensemble::configure(3, 0, "");
    for id in 1..=3 {
        ensemble.set_settings(id, &store(&directory, id, &old, &[&old]));
        ensemble.start_member(id);
    }
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));
    let runtime = Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = client_of(&ensemble.address(1)).await;
        create(&client, "/before", b"").await.expect("a create");
    });
    // The usual steps: trust both authorities, present the new certificate, trust only the new
    // authority.
    type Step<'a> = (&'a Authority, &'a [&'a Authority]);
    let steps: [Step<'_>; 3] = [(&old, &[&old, &new]), (&new, &[&old, &new]), (&new, &[&new])];
    for (step, (signer, trusted)) in steps.into_iter().enumerate() {
        let reloads = |ensemble: &Ensemble, id: u8| {
            ensemble.log_text(id).matches("reloaded certificates").count()
        };
        let before: Vec<usize> = (1..=3).map(|id| reloads(&ensemble, id)).collect();
        (1..=3).for_each(|id| drop(store(&directory, id, signer, trusted)));
        wait_until(&format!("step {step} is taken over"), LIMIT, || {
            (1..=3).all(|id| reloads(&ensemble, id) > before[usize::from(id) - 1])
        });
    }
    // A restarted member only trusts the new authority, so the others must present new
    // certificates.
    let follower = ensemble.follower();
    ensemble.kill(follower);
    ensemble.start_member(follower);
    ensemble.wait_until_serving(follower);
    let leader = ensemble.leader();
    ensemble.kill(leader);
    ensemble.wait_until_serving(follower);
    runtime.block_on(async {
        let client = client_of(&ensemble.address(follower)).await;
        client.sync("/before").await.expect("a sync");
        assert!(client.exists("/before", false).await.expect("a read").is_some());
    });
}

#[test]
fn the_status_says_why_tls_has_failed() {
    let replica = znodefs_tests::SecureReplica::start("");
    replica.client("admin");
    let status = |options: &str| {
        let znode = binary("znode");
        replica.sh(&format!("{} -s 127.0.0.1:$SECURE {options} ensemble status", znode.display()))
    };
    let cases =
        [("--tls-ca ca.pem --tls-cert admin.pem", "is for localhost"), ("", "requires TLS")];
    for (options, reason) in cases {
        let output = status(options).output();
        assert!(output.contains(reason), "{output:?}");
    }
}

#[test]
fn certificates_that_would_fail_at_the_next_election_are_reported() {
    let directory = Directory::new();
    let authority = Authority::new("authority");
    let mut ensemble = Ensemble::configure(2, 0, "");
    for id in 1..=2 {
        ensemble.set_settings(id, &store(&directory, id, &authority, &[&authority]));
        ensemble.start_member(id);
    }
    (1..=2).for_each(|id| ensemble.wait_until_serving(id));
    let address = ensemble.address(1);
    let status = || {
        let line = format!("{} -s {address} ensemble status", binary("znode").display());
        Shell::new(&directory).sh(&line).stdout
    };
    let reports = |ensemble: &Ensemble, text: &str, problem: u8| {
        wait_until(text, LIMIT, || status().contains(text) && ensemble.log_text(1).contains(text));
        let metrics = ensemble.word(1, "mntr").unwrap_or_default();
        assert!(metrics.contains(&format!("zk_certificate_problem\t{problem}\n")), "{metrics}");
        assert!(metrics.contains("zk_quorum_certificate_expiry_time\t"), "{metrics}");
    };
    assert!(!status().contains("certificate"));
    let key_store = directory.join("1-key.pem");
    replace(&key_store, &authority.key_store("other", "other.example"));
    reports(&ensemble, "is for other.example, not for the host of this replica's server line", 1);
    // The former certificate is still in use.
    ensemble.kill(2);
    ensemble.start_member(2);
    (1..=2).for_each(|id| ensemble.wait_until_serving(id));

    let days = |count: u64| Duration::from_secs(count * 86_400);
    replace(&key_store, &authority.expiring_key_store("127.0.0.1", days(13)));
    reports(&ensemble, "the certificate for replicas expires at", 0);
    replace(&key_store, &Authority::new("foreign").key_store("one", "127.0.0.1"));
    reports(&ensemble, "is not signed by an authority in this replica's trust store", 1);
    // The reload is refused if it comes too late.
    replace(&key_store, &authority.expiring_key_store("127.0.0.1", Duration::from_secs(2)));
    reports(&ensemble, "has expired", 1);
    replace(&key_store, &authority.expiring_key_store("127.0.0.1", days(15)));
    wait_until("the warning ends", LIMIT, || !status().contains("certificate"));
}

#[test]
fn invalid_tls_files_are_reported_with_file_and_line() {
    let directory = Directory::new();
    let authority = Authority::new("authority");
    let log = directory.join("log");
    let data = directory.subdirectory("data");
    std::fs::write(data.join("myid"), "1").expect("a file in a fresh directory");
    let start = |settings: &str| {
        let file = directory.join("zoo.cfg");
        let lines = "server.1=127.0.0.1:1:2;127.0.0.1:3\nserver.2=127.0.0.1:4:5";
        let text = format!("dataDir={}\n{settings}{lines}\n", data.display());
        std::fs::write(&file, text).expect("the same");
        std::fs::write(&log, "").expect("the same");
        let mut command = std::process::Command::new(binary("znoded"));
        let mut process = Process::spawn(command.arg(&file), &log);
        let status = process.wait(LIMIT).expect("it ends");
        assert_eq!(status.code(), Some(2));
        process.log_text()
    };
    let good = store(&directory, 1, &authority, &[&authority]);
    let said = start("sslQuorum=true\n");
    assert!(said.contains("missing key ssl.quorum.keyStore.location"), "{said}");
    let said = start(&good.replace("1-trust.pem", "nowhere.pem"));
    let place =
        format!("{}:5: ssl.quorum.trustStore.location=", directory.join("zoo.cfg").display());
    assert!(said.contains(&place) && said.contains("cannot read"), "{said}");
    let said = start(&good.replace("1-key.pem", "zoo.cfg"));
    assert!(said.contains("zoo.cfg:4: ") && said.contains("unknown format"), "{said}");
    // Only the certificate.
    let key = directory.join("1-key.pem");
    let text = std::fs::read_to_string(&key).expect("the key store");
    replace(&key, &text[text.find("-----BEGIN CERTIFICATE").expect("a certificate")..]);
    let said = start(&good);
    assert!(said.contains("zoo.cfg:4: ") && said.contains("contains no private key"), "{said}");
}

#[test]
fn replicas_use_only_the_configured_versions_and_cipher_suites() {
    let (directory, authority) = (Directory::new(), Authority::new("authority"));
    let only = "ssl.quorum.enabledProtocols=TLSv1.2\n\
                ssl.quorum.ciphersuites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_AES_256_GCM_SHA384\n";
    let mut ensemble = Ensemble::configure(2, 0, only);
    for id in ensemble.ids() {
        ensemble.set_settings(id, &store(&directory, id, &authority, &[&authority]));
        ensemble.start_member(id);
    }
    ensemble.wait_until_serving(1);
    let port = ensemble.line(1).split([':', ';']).nth(2).expect("the election port");
    let script = format!("openssl s_client -connect 127.0.0.1:{port} -cert 2-key.pem </dev/null");
    let output = Shell::new(&directory).sh(&script).output();
    assert!(output.contains("TLSv1.2, Cipher is ECDHE-ECDSA-AES128-GCM-SHA256"), "{output}");
}
