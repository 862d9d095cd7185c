//! Roles in certificates and revoked keys (`ssl.roles`), configured by hand.

use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Authority, Background, Directory, Ensemble, Ran, Shell, binary, wait_until};

/// Three voters, and certificates named after their hosts. Replica 4 is not a member.
struct Hosts {
    ensemble: Ensemble,
    authority: Authority,
    directory: Directory,
}

impl Hosts {
    fn start() -> Hosts {
        let settings = "ssl.roles=true\nsslQuorum=true\nclient.portUnification=true\n\
                        reconfigEnabled=true\nminSessionTimeout=600000\nmaxSessionTimeout=600000\n";
        let mut hosts = Hosts {
            ensemble: Ensemble::configure(4, 0, settings),
            authority: Authority::new("ours"),
            directory: Directory::new(),
        };
        std::fs::write(hosts.directory.join("ca.pem"), hosts.authority.pem()).unwrap();
        for (name, role) in
            [("admin", "admin"), ("one", "writer"), ("two", "writer"), ("reader", "reader")]
        {
            hosts.issue(name, role);
        }
        let without_role = hosts.authority.key_store("plain", "127.0.0.1");
        std::fs::write(hosts.directory.join("plain.pem"), without_role).unwrap();
        (1..=3).for_each(|id| hosts.start_replica(id, "replica"));
        (1..=3).for_each(|id| hosts.ensemble.wait_until_serving(id));
        hosts
    }

    fn issue(&self, name: &str, role: &str) {
        let store = self.authority.key_store_of_role(name, "127.0.0.1", role);
        std::fs::write(self.directory.join(format!("{name}.pem")), store).unwrap();
    }

    fn start_replica(&mut self, id: u8, role: &str) {
        self.issue(&id.to_string(), role);
        let files = self.directory.display();
        let stores = ["ssl", "ssl.quorum"].map(|key| {
            format!(
                "{key}.keyStore.location={files}/{id}.pem\n{key}.trustStore.location={files}/ca.pem\n"
            )
        });
        self.ensemble.set_settings(id, &stores.concat());
        self.ensemble.start_member_knowing(id, &Vec::from_iter(1..=id.max(3)), &[]);
    }

    /// Returns the beginning of a script in which `znode` is `name` at one member.
    fn identity(&self, name: &str, member: u8) -> String {
        let server = self.ensemble.address(member);
        let programs = binary("znode").with_file_name("").display().to_string();
        format!(
            "export ZNODE_SERVERS={server} ZNODE_TLS_CA=ca.pem ZNODE_TLS_CERT={name}.pem
            PATH={programs}:$PATH; set -e"
        )
    }

    fn sh(&self, name: &str, script: &str) -> Ran {
        Shell::new(&self.directory).sh(&format!("{}; {script}", self.identity(name, 1)))
    }

    fn assert_refused(&self, name: &str, script: &str, reason: &str) {
        self.sh(name, script).fails(reason);
    }

    /// Uses the commands of `docs/tls.md`.
    fn revoke(&self, name: &str) {
        let script = format!(
            "key=$(openssl x509 -in {name}.pem -noout -pubkey | openssl pkey -pubin -outform DER | sha256sum)
            znode create -p /zookeeper/revoked/${{key%% *}}"
        );
        self.sh("admin", &script).ok();
    }

    fn register(&self, name: &str, member: u8, path: &str) -> Background {
        let identity = self.identity(name, member);
        let script =
            format!("{identity}; exec znode register {path} sh -c 'echo up; exec sleep 600'");
        let holder = Background::start(&self.directory, &script);
        holder.wait_for("up");
        holder
    }
}

const DENIED: &str = "not permitted";

#[test]
fn roles_bind_whatever_acls_say() {
    let hosts = Hosts::start();
    let script = "znode create /open 1 --acl world:anyone:cdrwa
        znode create /open/child --acl role:writer:cdrwa
        znode create /private --acl auth::cdrwa";
    hosts.sh("one", script).ok();
    hosts.sh("two", "znode set /open/child 2").ok();
    hosts.assert_refused("two", "znode get /private", DENIED);
    for name in ["reader", "plain"] {
        assert_eq!(hosts.sh(name, "znode get /open").ok().trim(), "1");
        for change in ["set /open 2", "create /open/x", "rm /open/child", "acl set /open auth::r"] {
            hosts.assert_refused(name, &format!("znode {change}"), DENIED);
        }
    }
    for change in
        ["create /zookeeper/revoked", "create /zookeeper/quota/x", "acl set /zookeeper auth::r"]
    {
        hosts.assert_refused("one", &format!("znode {change}"), DENIED);
    }
    let root = hosts.sh("admin", "znode get /private; znode acl get /").ok();
    assert_eq!(Vec::from_iter(root.split_whitespace()), ["role:writer:cdrwa", "world:anyone:r"]);
    let plain = "unset ZNODE_TLS_CA ZNODE_TLS_CERT; znode get /open";
    hosts.assert_refused("one", plain, "closed the connection");
}

#[test]
fn a_revoked_key_loses_its_connections_but_not_its_leases_and_stays_out() {
    let mut hosts = Hosts::start();
    let _bystander = hosts.register("two", 1, "/up/bystander");
    let _holders = [1, 2, 3].map(|id| hosts.register("one", id, &format!("/up/{id}")));
    hosts.register("one", hosts.ensemble.follower(), "/up/dead").process().kill();
    hosts.revoke("one");
    wait_until("its connections are closed", SERVICE_LIMIT, || {
        (1..=3).all(|id| hosts.ensemble.log_text(id).contains("its key was revoked"))
    });
    assert_eq!(hosts.sh("reader", "znode ls --sync /up").ok(), "1\n2\n3\nbystander\ndead\n");
    hosts.assert_refused(
        "two",
        "znode rm /zookeeper/revoked/$(znode ls /zookeeper/revoked)",
        DENIED,
    );
    hosts.ensemble.kill_at_once(&[1, 2, 3]);
    (1..=3).for_each(|id| hosts.start_replica(id, "replica"));
    hosts.ensemble.wait_until_serving(1);
    hosts.assert_refused("one", "znode ls /", "revoked");
    hosts.issue("one", "writer");
    hosts.sh("one", "znode create /reinstalled").ok();
}

#[test]
fn a_peer_needs_its_role_and_a_valid_key() {
    let mut hosts = Hosts::start();
    let logs = |hosts: &Hosts, text: &str| {
        wait_until(text, SERVICE_LIMIT, || hosts.ensemble.log_text(4).contains(text));
    };
    hosts.start_replica(4, "admin");
    logs(&hosts, "lacks the role 'replica'");
    hosts.ensemble.kill(4);
    hosts.start_replica(4, "replica");
    hosts.ensemble.wait_until_serving(4);
    hosts.revoke("4");
    logs(&hosts, "the certificate was revoked");
    wait_until("it is cut off", SERVICE_LIMIT, || !hosts.ensemble.is_serving(4));
}
