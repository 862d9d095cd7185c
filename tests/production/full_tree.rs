//! A runaway script fills the tree of replicas that have only the memory and the disk that the guide
//! asks for. `ZNODEFS_TREE_MIB` sets another limit.

use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode, ErrorCode};
use znodefs_tests::restarts::settle;
use znodefs_tests::{Background, Production, Server, SmallDisk, WireClient, number_in};

/// The size of log files.
const LOG_MIB: u64 = 4;

/// Moves the replicas to small disks, and limits their memory.
fn confine(production: &mut Production, tree_mib: u64) -> [SmallDisk; 3] {
    let ensemble = &mut production.ensemble;
    ensemble.kill_at_once(&[1, 2, 3]);
    let disk_mib = 10 * (tree_mib + LOG_MIB);
    let disks = [1, 2, 3].map(|id| SmallDisk::mount(&ensemble.data_directory(id), disk_mib));
    let memory = format!("--data={}", (3 * tree_mib + 256) << 20);
    let znoded = znodefs_tests::binary("znoded").display().to_string();
    ensemble.set_program("prlimit".into(), vec![memory, znoded]);
    (1..=3).for_each(|id| ensemble.start_member(id));
    (1..=3).for_each(|id| ensemble.wait_until_serving(id));
    disks
}

/// Creates znodes, `window` at a time, until none of a window fits.
fn flood(client: &mut WireClient, mode: CreateMode, length: usize, window: usize) {
    let data = Some(vec![b'x'; length].into());
    let create = Request::Create(CreateRequest::new("/spool/n", data, Acl::open(), mode, 0));
    loop {
        let answers = client.try_call_all(&vec![create.clone(); window]).unwrap();
        let errors: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
        assert!(errors.iter().all(|it| *it == ErrorCode::QuotaExceeded), "{errors:?}");
        if errors.len() == window {
            return;
        }
    }
}

#[test]
fn locks_outlast_a_runaway_script_and_the_administrator_cleans_up() {
    let tree_mib: u64 = number_in("ZNODEFS_TREE_MIB").unwrap_or(4);
    let settings = format!("maxTreeBytes={}\npreAllocSize={}\n", tree_mib << 20, LOG_MIB << 10);
    let mut production = Production::start_with(&settings);
    let _disks = confine(&mut production, tree_mib);
    production.add_host("batch", "--group batch");
    let admin = production.host("admin").shell();
    admin.sh("znode access /spool --write batch").ok();
    let [web1, web2] = [(); 2].map(|()| production.mount(&[]));
    web1.sh(
        "echo old | tee held free config gone; mkdir run; setfattr -n user.znode.locks -v 1 run",
    )
    .ok();
    web1.sh("mkdir -p folder/sub; echo x | tee folder/f first second third; touch -d @1 second")
        .ok();
    let holder = Background::in_shell(&web1.shell(), "flock held -c 'echo held; sleep 3600'");
    holder.wait_for("held");

    flood(&mut production.client_of("batch"), CreateMode::PersistentSequential, 1_000_000, 8);
    admin.sh("znode rm -r /spool; znode access /spool --write batch").ok();
    let mut runaway = production.client_of("batch");
    flood(&mut runaway, CreateMode::PersistentSequential, 0, 500);
    flood(&mut runaway, CreateMode::EphemeralSequential, 0, 100);
    settle(&production.address());
    let metric = |key| production.ensemble.monitored(1, key).unwrap().parse::<u64>().unwrap();
    assert!((0..=256 << 10).contains(&(metric("zk_tree_bytes") - metric("zk_max_tree_bytes"))));

    for growth in
        ["mkdir new", "mv first longer", "seq 1000 | tee config", "seq 1000 | tee -a config"]
    {
        web2.sh(growth).fails("Disk quota exceeded");
    }
    web2.sh("seq 1000 | znode create /new -").fails("maxTreeBytes");
    let renames = "mv first 1; mv folder dir1; mv 1 third; mv second 2; stat -c %Y 2";
    assert_eq!(web2.sh(renames).ok(), "1\n");
    let script = "cat config; echo new | tee config; flock free true; znode lock /a/queue true
        mkdir pid@pid=$$ ttl@ttl=1h dir@pid=$$,container; echo $$ | tee dir/pid > member@pid=$$
        mkdir run/job; echo $$ | tee run/job/pid > /dev/null; rm -r run/job gone";
    assert_eq!(web2.sh(script).ok(), "old\nnew\n");
    let largest = admin.sh("znode ls --sizes / | sed -n 2p").ok();
    assert!(largest.ends_with(" /spool\n"), "{largest}");
    admin.sh("znode quota set /spool --hard-count 9 2>&1 | cmp - /dev/null").ok();
    admin.sh("znode ensemble revoke prod batch; znode rm -r /spool").ok();
    runaway.abandon();
    web2.sh("seq 1000 | tee new; ! flock -n held true").ok();
    for id in 1..=3 {
        assert_eq!(production.ensemble.process(id).exit_status(), None);
        assert!(!production.ensemble.log_text(id).contains("disk is full"));
    }
}
