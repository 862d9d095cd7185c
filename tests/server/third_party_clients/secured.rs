//! Curator and ZooKeeper's C client, over TLS and with SASL.

use znodefs_tests::binaries::{source_directory, tool};
use znodefs_tests::server::write_private;
use znodefs_tests::{Directory, SecureReplica};

use crate::sasl::USERS;

/// Starts a replica with the SASL user `bob` and the certificate `alice.pem`.
fn start(directory: &Directory) -> SecureReplica {
    let users = directory.join("users.conf");
    write_private(&users, USERS);
    let replica =
        SecureReplica::start(&format!("java.security.auth.login.config={}\n", users.display()));
    replica.client("alice");
    replica
}

const JAVA: &str = r#"echo 'Client { org.apache.zookeeper.server.auth.DigestLoginModule required
    username="bob" password="secret"; };' >client.conf
jars=$(printf '/usr/share/java/%s.jar:' zookeeper guava curator-{client,framework,recipes} \
    netty-{buffer,codec,common,handler,resolver,transport,transport-native-unix-common})
java -ea -cp "$jars" -XX:TieredStopAtLevel=1 -Xmx128m -Djava.security.auth.login.config=client.conf \
    -Dzookeeper.client.secure=true -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty \
    -Dzookeeper.ssl.keyStore.location=alice.pem -Dzookeeper.ssl.trustStore.location=ca.pem"#;

#[test]
fn curator_logs_in_with_sasl_over_tls() {
    let directory = Directory::new();
    let replica = start(&directory);
    let program = source_directory().join("tests/server/third_party_clients/Curator.java");
    let acl = replica.sh(&format!("{JAVA} '{}' localhost:$SECURE", program.display())).ok();
    assert!(acl.contains("sasl:bob\n") && acl.contains("x509:CN=alice\n"), "{acl}");
}

/// It cannot use both on one connection (ZOOKEEPER-3482).
#[test]
#[ignore = "scripts/campaigns/clients builds the C client"]
fn the_c_client_authenticates_with_tls_or_sasl() {
    let directory = Directory::new();
    let replica = start(&directory);
    replica.znode("alice", &["create", "/alice", "the value", "--acl", "x509:CN=alice:r"]).ok();
    replica.znode("alice", &["create", "/bob", "the value", "--acl", "sasl:bob:r"]).ok();
    write_private(&replica.directory.join("password"), "secret");
    let tls = "--host 127.0.0.1:$SECURE --ssl ca.pem,alice.pem,alice.pem,unused";
    let sasl = "--host 127.0.0.1:$PLAIN --mechlist DIGEST-MD5 --server-fqdn zk-sasl-md5 --user bob \
                --password-file password";
    let (value, no_auth) = ("the value", "rc = -102");
    for (options, path, expected) in [
        (tls, "/alice", value),
        (tls, "/bob", no_auth),
        (sasl, "/bob", value),
        (sasl, "/alice", no_auth),
    ] {
        let script = format!("'{}' {options} --cmd 'get {path}'", tool("zookeeper-cli").display());
        let output = replica.sh(&script).output();
        assert!(output.contains(expected), "{script}: {output}");
    }
}
