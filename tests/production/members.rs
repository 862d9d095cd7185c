//! Commands find each member once, whatever its server line says.

use znodefs_tests::{Authority, Directory, Ensemble, Shell, binary, free_port};

/// Returns the sorted IDs in the output of `znode ensemble status`.
pub fn ids(table: &str) -> String {
    let rows = table.lines().skip(1);
    let mut ids: Vec<_> = rows.filter_map(|row| row.split_whitespace().nth(1)).collect();
    ids.sort_unstable();
    ids.join(" ")
}

#[test]
fn members_on_one_machine_with_both_ports_and_without_mntr_have_one_row_each() {
    let directory = Directory::new();
    let authority = Authority::new("ours");
    std::fs::write(directory.join("ca.pem"), authority.pem()).unwrap();
    std::fs::write(directory.join("own.pem"), authority.key_store("own", "localhost")).unwrap();
    let settings = format!(
        "ssl.keyStore.location={0}/own.pem\nssl.trustStore.location={0}/ca.pem\n\
         secureClientPortAddress=127.0.0.1\n4lw.commands.whitelist=srvr",
        directory.display()
    );
    let mut ensemble = Ensemble::configure(3, 0, &settings);
    let secure = [1, 2, 3].map(|id| {
        let port = free_port();
        ensemble.set_settings(id, &format!("secureClientPort={port}"));
        ensemble.start_member(id);
        format!("localhost:{port}")
    });
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));
    let shell = Shell::new(&directory).variable("ZNODE", binary("znode").display());
    let znode = |servers: &str, command: &str| {
        shell.sh(&format!("$ZNODE --tls-ca ca.pem --tls-cert own.pem -s {servers} {command}"))
    };
    let all = secure.join(",");
    for servers in [&all, &secure[0]] {
        assert_eq!(ids(&znode(servers, "ensemble status --all").ok()), "1 2 3");
        assert_eq!(znode(servers, "config --connect").ok().trim(), servers);
    }
    let is_follower = |id: &u8| ensemble.word(*id, "srvr").unwrap().contains("follower");
    ensemble.kill((1..=3).find(is_follower).unwrap());
    let ran = znode(&all, "ensemble status --all");
    ran.says_only(1, &["not serving: localhost:"]);
    assert_eq!(ids(&ran.stdout), "1 2 3");
}
