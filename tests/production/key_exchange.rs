//! The programs agree on the post-quantum key exchange, and do not pay for it at their start.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

use rustls::NamedGroup;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::{Mount, Production, Shell, binary};

/// Returns the group in the `key_share` of a record with a ServerHello (RFC 8446, 4.1.3).
fn chosen_group(record: &[u8]) -> NamedGroup {
    let number = |at: usize| u16::from_be_bytes([record[at], record[at + 1]]);
    const SESSION_ID: usize = 43;
    const KEY_SHARE: u16 = 51;
    let mut extension = SESSION_ID + 1 + usize::from(record[SESSION_ID]) + 5;
    while number(extension) != KEY_SHARE {
        extension += 4 + usize::from(number(extension + 2));
    }
    assert!(number(extension + 2) > 2, "the server asks for another round trip");
    number(extension + 4).into()
}

/// Relays connections to a server. Returns its own address, and the server's first record on each.
fn relay(server: String) -> (String, Receiver<Vec<u8>>) {
    let listener = TcpListener::bind((server.split_once(':').unwrap().0, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, records) = channel();
    let copy = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        std::thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write)));
    };
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(&server).unwrap();
            copy(&client, &server);
            let mut record = vec![0; 5];
            server.read_exact(&mut record).unwrap();
            let length = u16::from_be_bytes([record[3], record[4]]);
            (&server).take(length.into()).read_to_end(&mut record).unwrap();
            client.write_all(&record).unwrap();
            copy(&server, &client);
            if sender.send(record).is_err() {
                return;
            }
        }
    });
    (address, records)
}

#[test]
fn commands_and_mounts_use_the_post_quantum_key_exchange() {
    let production = Production::start();
    let host = production.host("web1");
    let (address, of_command) = relay(production.secure_address(1));
    host.sh(&format!("znode --servers {address} get /")).ok();
    let (address, of_mount) = relay(production.secure_address(1));
    let _mount = Mount::of(&address, &["-o", &host.mount_options()]);
    for records in [of_command, of_mount] {
        let record = records.recv_timeout(SERVICE_LIMIT).unwrap();
        assert_eq!(chosen_group(&record), NamedGroup::X25519MLKEM768);
    }
}

/// `.cargo/config.toml` says why.
#[test]
fn no_program_measures_the_jitter_of_the_processor() {
    for program in ["znode", "znoded", "znode-mount"] {
        let shell = Shell::new("/".as_ref()).variable("PROGRAM", binary(program).display());
        let script = r#"grep -aoF -e CRYPTO_sysrand -e jent_read_entropy "$PROGRAM" | sort -u"#;
        assert_eq!(shell.sh(script).ok(), "CRYPTO_sysrand\n", "symbols of {program}");
    }
}
