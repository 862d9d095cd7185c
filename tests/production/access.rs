//! What each host may read and change.

use std::time::Duration;

use znodefs_tests::Production;

#[test]
fn writers_share_files_that_a_reader_cannot_change_and_a_stranger_cannot_read() {
    let production = Production::start();
    production.host("web2").delay(Duration::from_millis(5));
    let [web1, web2, reader] = ["web1", "web2", "reader"].map(|it| production.host(it).mount(&[]));
    assert_eq!(web1.sh("mkdir app && echo one > app/f && stat -c %u app/f").ok(), "65534\n");
    web2.sh("flock app/f sh -c 'echo two >> app/f'").ok();
    assert_eq!(reader.sh("cat app/f").ok(), "one\ntwo\n");
    reader.sh("echo three > app/f").fails("Permission denied");
    reader.sh("znode set /app/f three").fails("/app/f");
    reader.sh("env -u ZNODE_TLS_CERT znode get /app/f").fails("certificate");
    assert_eq!(web1.sh("znode get /app/f").ok(), "one\ntwo\n");
}
