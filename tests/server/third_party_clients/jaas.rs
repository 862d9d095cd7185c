//! A Java client with a JAAS section `Client`, as configured by Hadoop, Kafka and HBase. On a
//! server without SASL it must report a failed authentication instead of reconnecting endlessly.

use std::process::Command;
use std::time::Duration;

use znodefs_tests::{Directory, Server, Shell, on_every_server};

const SECTION: &str = r#"Client {
  org.apache.zookeeper.server.auth.DigestLoginModule required username="bob" password="secret";
};
"#;

fn a_client_configured_for_sasl_reports_that_authentication_failed(server: &mut dyn Server) {
    let directory = Directory::new();
    let file = directory.join("jaas.conf");
    std::fs::write(&file, SECTION).expect("a file in a fresh directory");
    let flags = format!(
        "-XX:TieredStopAtLevel=1 -Xmx128m -Djava.security.auth.login.config={}",
        file.display()
    );
    let shell = Shell::new(&directory).variable("CLIENT_JVMFLAGS", flags);
    let mut command = Command::new("/usr/share/zookeeper/bin/zkCli.sh");
    command.arg("-server").arg(server.address()).args(["ls", "/"]);
    let ran = shell.time_limit(Duration::from_secs(60)).run(&mut command);
    let output = ran.output();
    assert!(output.contains("state:SyncConnected"), "{output}");
    assert!(output.contains("state:AuthFailed"), "{output}");
    assert!(!output.contains("ConnectionLoss"), "{output}");
}

on_every_server![a_client_configured_for_sasl_reports_that_authentication_failed];
