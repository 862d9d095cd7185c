//! `znode rm` with many paths: few round trips, and the results of deleting one path at a time.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use znodefs::wire::request::CreateRequest;
use znodefs::wire::{OpCode, Request};
use znodefs::{Acl, CreateMode};
use znodefs_tests::{Proxy, WireClient, Znoded, wait_until};

use crate::znode::Service;

fn create_all(service: &Service, paths: &str) {
    let create = |path| {
        Request::Create(CreateRequest::new(path, None, Acl::open(), CreateMode::Persistent, 0))
    };
    let answers = service.client().try_call_all(&Vec::from_iter(paths.split(' ').map(create)));
    assert!(answers.unwrap().iter().all(Result::is_ok));
}

#[test]
fn a_long_list_takes_a_few_round_trips() {
    let server = Znoded::configured("", "");
    let service = &Service::of(&server);
    let all = |suffix: &str| {
        Vec::from_iter((0..600).map(|number| format!("/a/{number}{suffix}"))).join(" ")
    };
    let children = all("");
    for (options, below) in [("", "/a/0/x".to_owned()), ("-r", all("/x"))] {
        create_all(service, &format!("/a {children} {below}"));
        let link = Proxy::of(&service.server.address());
        link.delay(Duration::from_millis(20));
        service.sh(&format!("znode -s {} rm {options} /a/0/x {children} /a", link.address())).ok();
        assert_eq!(service.client().stat("/a"), None);
        assert!(link.round_trips() < 100, "{} round trips", link.round_trips());
    }
}

#[test]
fn a_list_gives_the_results_of_one_command_for_each_path() {
    let server = Znoded::configured("", "");
    let service = &Service::of(&server);
    let lists = [
        "/t/a/x /t/a/y /t/a /t/missing /t/c /t/b",
        "/t/a /t/a/x /t/a/y /t/c /t/c /t/b/z/deep",
        "/t/c /t/b/z /t/b /t/a/x /zookeeper/config /t",
    ];
    for (list, options) in
        lists.iter().flat_map(|list| ["", "-r", "-f", "--version 1"].map(|options| (list, options)))
    {
        let run = |script: String| {
            create_all(service, "/t /t/a /t/a/x /t/a/y /t/b /t/b/z /t/b/z/deep /t/c");
            service.client().set("/t/c", None);
            let ran = service.sh(&script);
            (ran.code, ran.stderr, service.sh("znode tree /; znode rm -rf /t").ok())
        };
        let singly = format!("for p in {list}; do znode rm {options} $p || c=$?; done; exit $c");
        assert_eq!(run(format!("znode rm {options} {list}")), run(singly), "{options} {list}");
    }
}

#[test]
fn subtrees_that_must_stay_stop_no_others() {
    let server = Znoded::configured("", "");
    let service = &Service::of(&server);
    create_all(service, "/a /a/top /a/top/x /b /b/in /b/in/x /b/y /c /c/in /c/in/x /c/y /d /d/x");
    service.sh("znode acl set /a world:anyone:r; znode acl set /b/in world:anyone:r").ok();
    service.sh("znode acl set /c/in world:anyone:cd").ok();

    let ran = service.sh("znode rm -r /a/top /b /c /d");

    let failed = Vec::from_iter(ran.stderr.lines().filter_map(|line| line.split(": ").nth(1)));
    assert_eq!((ran.code, failed), (1, vec!["/a/top", "/b/in/x", "/c/in"]), "{ran:#?}");
    let mut client = service.client();
    let paths = ["/a/top/x", "/b/in/x", "/b/y", "/c/y", "/d"];
    assert_eq!(paths.map(|path| client.stat(path).is_some()), [true, true, false, true, false]);
}

#[test]
fn a_subtree_is_deleted_before_the_paths_after_it() {
    let server = Znoded::configured("", "");
    let service = &Service::of(&server);
    create_all(service, "/a /a/tree /a/tree/child /b /b/flag /first");
    service.sh("znode rm -r /first /a/tree /b/flag").ok();
    let [tree, flag] = ["/a", "/b"].map(|parent| service.client().stat(parent).unwrap().pzxid);
    assert!(tree < flag);
}

#[test]
fn a_lost_connection_costs_one_path_and_no_successor() {
    let server = Znoded::configured("", "");
    let service = &Service::of(&server);
    create_all(service, "/a /a/1 /a/2 /a/3 /a/4 /b /b/5 /b/6");
    let address = service.server.address();
    // The server gets the deletions of /a/1, /a/2, /a/missing and /a/3.
    let relay = losing_replies(address.clone(), 4, move || {
        let mut client = WireClient::connect(&address);
        wait_until("they are applied", Duration::from_secs(30), || client.stat("/a/3").is_none());
        client.create("/a/2", Some(b"successor"));
    });

    let ran =
        service.sh(&format!("znode -s {relay} rm /a/1 /a/2 /a/missing /a/3 /a/4 /b/5 /b/6 /b"));

    let messages = Vec::from_iter(ran.stderr.lines().filter(|line| line.contains(" /")));
    let expected = ["/a/1: connection lost", "/a/2: connection lost", "/a/missing: no such"];
    assert_eq!((ran.code, messages.len()), (1, expected.len()), "{ran:#?}");
    assert!(messages.iter().zip(expected).all(|(line, part)| line.contains(part)), "{ran:#?}");
    assert_eq!(service.client().children("/a"), ["2"]);
    assert_eq!(service.client().stat("/b"), None);
}

/// Returns the address of a relay for two connections. The first one passes `count` deletions but
/// not their replies, and ends after `meanwhile`.
fn losing_replies(
    server: String,
    count: usize,
    meanwhile: impl FnOnce() + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let accept = || (listener.accept().unwrap().0, TcpStream::connect(&server).unwrap());
        let (mut client, mut upstream) = accept();
        let mut deletions = 0;
        while deletions < count {
            let request = pass_frame(&mut client, &mut upstream);
            if request[4..8] == (OpCode::Delete as i32).to_be_bytes() {
                deletions += 1;
            } else if deletions == 0 {
                pass_frame(&mut upstream, &mut client);
            }
        }
        meanwhile();
        drop((client, upstream));

        let (client, upstream) = accept();
        std::thread::scope(|scope| {
            for (mut from, mut to) in [(&client, &upstream), (&upstream, &client)] {
                scope.spawn(move || {
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        });
    });
    address
}

fn pass_frame(from: &mut TcpStream, to: &mut TcpStream) -> Vec<u8> {
    let mut length = [0; 4];
    from.read_exact(&mut length).unwrap();
    let mut record = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut record).unwrap();
    to.write_all(&[&length[..], &record].concat()).unwrap();
    record
}
