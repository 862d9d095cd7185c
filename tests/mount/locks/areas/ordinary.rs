//! What scripts keep beside their locks is as safe in an area as in an ordinary directory.

use znodefs_tests::{Server, on_every_server};

use super::{hold, hosts, wait_until_gone};

fn a_folder_that_excludes_no_one_is_an_area(server: &mut dyn Server) {
    let [here, there] = hosts(server);
    for (make, folder) in
        [("mkdir -p", "run/a"), ("mkdir -vpm 755", "run/b/c"), ("install -d", "run/d")]
    {
        let job = |name| format!("sync -d .; {make} {folder}; set -C; echo $$ > {folder}/{name}");
        let (first, _second) = (hold(&here, &job("one.pid")), hold(&there, &job("two.pid")));
        drop(first);
        wait_until_gone(server, &format!("/{folder}/one.pid"));
        here.sh(&format!("sync -d .; rm {folder}/two.pid")).fails("Operation not permitted");
    }
    drop(here);
    assert_eq!(there.sh("sync -d .; ls run | xargs").ok(), "a b d\n");
}

on_every_server![steady;
    a_folder_that_excludes_no_one_is_an_area,
];
