//! A replica that answers on one port listens on all of them, however slowly it starts.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use znodefs_tests::server::is_serving;
use znodefs_tests::{Authority, Directory, Process, binary, free_port, wait_until};

fn assert_all_ports_listen_at_the_first_answer(is_member: bool) {
    let (directory, authority) = (Directory::new(), Authority::new("ours"));
    std::fs::write(directory.join("ca.pem"), authority.pem()).unwrap();
    std::fs::write(directory.join("key.pem"), authority.key_store("replica", "localhost")).unwrap();
    let [client, secure, admin, metrics, quorum, election] = [(); 6].map(|()| free_port());
    let mut ports = vec![secure, admin, metrics];
    let mut text = format!(
        "dataDir={0}\nclientPort={client}\nclientPortAddress=127.0.0.1\n\
         secureClientPort={secure}\nsecureClientPortAddress=127.0.0.1\n\
         ssl.keyStore.location={0}/key.pem\nssl.trustStore.location={0}/ca.pem\n\
         admin.enableServer=true\nadmin.serverPort={admin}\nadmin.serverAddress=127.0.0.1\n\
         metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n\
         metricsProvider.httpPort={metrics}\nmetricsProvider.httpHost=127.0.0.1\n",
        directory.display()
    );
    if is_member {
        text += &format!("standaloneEnabled=false\nserver.1=127.0.0.1:{quorum}:{election}\n");
        std::fs::write(directory.join("myid"), "1\n").unwrap();
        ports.extend([quorum, election]);
    }
    std::fs::write(directory.join("zoo.cfg"), text).unwrap();

    let mut command = Command::new("strace");
    command.args(["-f", "-o", "/dev/null", "-e", "trace=listen"]);
    command.args(["-e", "inject=listen:delay_enter=500ms"]);
    // A traced process would survive its tracer.
    command.args(["setpriv", "--pdeathsig=KILL"]);
    command.arg(binary("znoded")).arg(directory.join("zoo.cfg"));
    let _process = Process::spawn(&mut command, &directory.join("log"));
    wait_until("the replica serves", Duration::from_secs(60), || is_serving(client));
    let refusing = |port: &u16| TcpStream::connect(("127.0.0.1", *port)).is_err();
    assert_eq!(ports.into_iter().find(refusing), None);
}

#[test]
fn a_standalone_replica_that_serves_listens_on_all_its_ports() {
    assert_all_ports_listen_at_the_first_answer(false);
}

#[test]
fn a_member_that_serves_listens_on_all_its_ports() {
    assert_all_ports_listen_at_the_first_answer(true);
}
