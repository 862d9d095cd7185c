//! Only the mark of a mount makes a lock directory, and a read changes nothing.

use bytes::Bytes;
use znodefs::recipe::lock_directory::HOLDER;
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::{Background, Server, WireClient, World, on_every_server};

use crate::wait_until_gone;

fn create(path: &str, data: Option<Bytes>, mode: CreateMode) -> Request<'_> {
    Request::Create(CreateRequest::new(path, data, Acl::open(), mode, 0))
}

/// Creates a znode with a child, which has the stat of a lock directory.
fn create_twin(client: &mut WireClient, path: &str, data: Option<Bytes>) {
    let set = Request::SetData { path, data: data.clone(), version: 0 };
    client.multi(vec![create(path, data, CreateMode::Persistent), set]);
    client.create(&format!("{path}/child"), Some(b"x"));
}

fn a_znode_with_the_stat_of_a_lock_directory_is_a_directory(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let mut client = world.client();
    for (name, data) in [("empty", Some(Bytes::new())), ("null", None)] {
        let path = format!("/{name}");
        create_twin(&mut client, &path, data);
        world.sh(&format!("sync -d .; rmdir {name}")).fails("Directory not empty");
        let script = format!("touch {name}/f t; mv t {name}/t; rm {name}/*; ls -l . {name}");
        world.sh(&format!("set -e; {script}")).ok();
        let there = world.mount_again(&[]);
        there.sh(&format!("ls -l && stat {name} && ! test -e {name}@eph,container")).ok();
        there.sh(&format!("mkdir {name}@eph,container")).fails("File exists");
        assert!(client.stat(&path).is_some(), "{path} was deleted");
        there.sh(&format!("mv {name} moved && rmdir moved")).ok();
    }
}

fn only_a_change_deletes_an_abandoned_lock_directory(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let there = world.mount_again(&[]);
    there.sh("mkdir d e; mkdir {d/a,d/b,d/c,d/f,e/a}@eph,container; touch d/a; chmod 700 d/b").ok();
    drop(there);
    wait_until_gone(&world, &format!("/e/a/{HOLDER}"));
    let reads = "sync -d .; ls -lA d e > /dev/null && ls -A d && ! stat d/a d/b@eph,container";
    assert_eq!(world.sh(&format!("{reads} 2> /dev/null")).ok(), "");
    // The servers delete empty containers once a minute, so the test cannot require that they exist.
    let changes = "set -e; mkdir d/a@eph,container d/b; echo 1 > d/c; echo 2 > t; mv t d/f";
    assert_eq!(world.sh(&format!("{changes}; rmdir e d/a d/b; cat d/c d/f")).ok(), "1\n2\n");
}

fn a_lock_directory_without_the_mark_in_its_acl_excludes(server: &mut dyn Server) {
    let world = World::of(server, &[]);
    let there = world.mount_again(&["-o", "nometadata"]);
    let script = "mkdir l@pid=$$,container && touch l/f l && echo in; exec sleep 1000";
    let holder = Background::start(&there, script);
    holder.wait_for("in");
    assert_eq!(world.client().acl("/l"), Acl::open());
    world.sh("sync -d .; mkdir l@eph,container").fails("File exists");
    world.sh("touch l/more").fails("Operation not permitted");
    world.sh("rm -r l@eph,container").fails("Operation not permitted");
    drop(holder);
    wait_until_gone(&world, "/l");
    there.sh("mkdir l@eph,container").ok();
    world.sh("sync -d .; test -d l").ok();
    drop(there);
    world.sh("timeout 30 sh -c 'until mkdir l@eph,container; do sleep 0.05; done'").ok();
    // Older mounts recognize a lock directory by this stat.
    let stat = world.client().stat("/l").unwrap();
    assert_eq!((stat.version, stat.mzxid, stat.data_length), (1, stat.czxid, 0));
}

on_every_server![
    a_znode_with_the_stat_of_a_lock_directory_is_a_directory,
    only_a_change_deletes_an_abandoned_lock_directory,
    a_lock_directory_without_the_mark_in_its_acl_excludes,
];
