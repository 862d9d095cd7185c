//! A Java client logs in with Kerberos, in a realm of its own. Needs a `znoded` with Kerberos:
//! `scripts/campaigns/clients` builds it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use znodefs::ErrorCode;
use znodefs_tests::{
    Directory, Process, Ran, Server, Shell, WireClient, Znoded, free_port, wait_until,
};

/// The name that kazoo's tests expect.
const REALM: &str = "KAZOOTEST.ORG";

/// A realm with its key distribution centre.
pub struct Realm {
    pub directory: Directory,
    _centre: Process,
}

impl Realm {
    /// Starts a realm with the principals `zookeeper/127.0.0.1` and `client`, and a keytab for
    /// each.
    pub fn start() -> Realm {
        let (directory, port) = (Directory::new(), free_port());
        let files = directory.display();
        let client = format!(
            "[libdefaults]\n default_realm = {REALM}\n dns_lookup_kdc = false\n rdns = false\n\
             udp_preference_limit = 1\n[realms]\n {REALM} = {{\n  kdc = 127.0.0.1:{port}\n }}\n"
        );
        let centre = format!(
            "[kdcdefaults]\n kdc_listen = 127.0.0.1:{port}\n kdc_tcp_listen = 127.0.0.1:{port}\n\
             [realms]\n {REALM} = {{\n  database_name = {files}/principals\n\
             key_stash_file = {files}/stash\n }}\n"
        );
        std::fs::write(directory.join("krb5.conf"), client).unwrap();
        std::fs::write(directory.join("kdc.conf"), centre).unwrap();
        let realm = |command: &str| -> Command {
            let mut words = command.split_whitespace();
            let mut command = Command::new(words.next().unwrap());
            command.args(words).env("KRB5_CONFIG", directory.join("krb5.conf"));
            command.env("KRB5_KDC_PROFILE", directory.join("kdc.conf"));
            command
        };
        let shell = Shell::new(&directory);
        shell.run(&mut realm("/usr/sbin/kdb5_util create -s -P master")).ok();
        for (principal, keytab) in [("zookeeper/127.0.0.1", "server"), ("client", "client")] {
            for query in [
                format!("addprinc -randkey {principal}"),
                format!("ktadd -k {files}/{keytab}.keytab {principal}"),
            ] {
                shell.run(realm("/usr/sbin/kadmin.local -q").arg(query)).ok();
            }
        }
        let mut command = realm("/usr/sbin/krb5kdc -n");
        let centre = Process::spawn(&mut command, &directory.join("kdc.log"));
        wait_until("the KDC listens", Duration::from_secs(20), || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        Realm { directory, _centre: centre }
    }

    fn section(&self, name: &str, keytab: &str, principal: &str) -> String {
        let keytab = self.directory.join(keytab);
        format!(
            "{name} {{ com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true \
             storeKey=true useTicketCache=false keyTab=\"{}\" principal=\"{principal}@{REALM}\"; }};",
            keytab.display()
        )
    }
}

/// Runs `zkCli.sh` with the JVM's options for Kerberos.
fn zk_cli(realm: &Realm, server: &dyn Server, jaas: &Path, lines: &str) -> Ran {
    let flags = format!(
        "-XX:TieredStopAtLevel=1 -Xmx128m -Djava.security.auth.login.config={} \
         -Djava.security.krb5.conf={} -Dzookeeper.server.principal=zookeeper/127.0.0.1",
        jaas.display(),
        realm.directory.join("krb5.conf").display()
    );
    let script = format!(
        "/usr/share/zookeeper/bin/zkCli.sh -server {} <<'END' 2>&1\n{lines}\nquit\nEND",
        server.address()
    );
    Shell::new(&realm.directory).variable("CLIENT_JVMFLAGS", flags).sh(&script)
}

#[test]
fn a_java_client_logs_in_with_its_ticket() {
    let realm = Realm::start();
    let section = realm.section("Server", "server.keytab", "zookeeper/127.0.0.1");
    let server = Znoded::configured("kerberos.removeRealmFromPrincipal=true\n", &section);
    let jaas = realm.directory.join("client.conf");
    std::fs::write(&jaas, realm.section("Client", "client.keytab", "client")).unwrap();
    let lines = "create /k mine sasl:client:cdrwa\nget /k";
    let output = zk_cli(&realm, &server, &jaas, lines).output();
    assert!(output.contains("Created /k") && output.contains("\nmine"), "{output}");
    let mut other = WireClient::connect(&server.address());
    assert_eq!(other.get("/k").unwrap_err(), ErrorCode::NoAuth);
}
