//! `-o hard` keeps the data of programs that exit in an outage: its order, and its locks.

use super::*;

/// Options with which the session outlasts the outage.
const LASTING: &str = "hard,timeout=30";

/// `gen WORD` prints its word after [`Host::go_on`], and exits without a close.
fn start(host: &Host, script: &str) -> Background {
    let go = host.scratch.join("go");
    let wait = format!("echo ready >&2; until [ -e {} ]; do sleep 0.1; done", go.display());
    let define = format!("gen() {{ exec sh -c 'cd /; ({wait}) >&2; echo $0' $1; }}");
    let script = host.start(&format!("{define}; {script}"));
    script.wait_for("ready");
    script
}

/// Returns what a command prints on another mount, after the last close.
fn at_last(host: &Host, command: &str) -> String {
    wait_until("the files close", LIMIT, || metric(host.port, "open_handles") == Some(0));
    host.server.mount(&[]).sh(&format!("{command} | xargs")).ok()
}

#[test]
fn kept_data_precedes_every_later_call() {
    let host = Host::new(LASTING, "for n in `seq 0 7`; do mkdir $n; echo old >$n/f; done");
    let cases = [
        ("echo second | dd of=f status=none", "second"),
        ("echo second >>f", "first second"),
        ("truncate -s 2 f", "fi"),
        ("mv f g", "first"),
        ("rm f; echo new >f", "new"),
        ("x=$(cat f); echo $x >g", "first first"),
        ("x=$(stat -c %s f); echo $x >g", "first 6"),
        ("touch -d @5 f; stat -c %Y f >g", "first 5"),
    ];
    let script = |(n, (call, _))| format!("cd {n}; (gen first >f); echo ended; {call}");
    let mut scripts: Vec<_> = (0..).zip(cases).map(|it| start(&host, &script(it))).collect();
    host.cut();
    host.go_on();
    for script in &scripts {
        script.wait_for("ended");
    }
    host.link.mend();
    for script in &mut scripts {
        assert_eq!(script.code(), 0);
    }
    assert_eq!(at_last(&host, "grep -h . [0-7]/*").trim(), cases.map(|it| it.1).join(" "));
}

#[test]
fn many_kept_commits_have_the_order_of_their_closes_also_after_a_take_over() {
    for is_taken_over in [false, true] {
        let mut host = Host::new(LASTING, "touch w/log");
        let mut script = start(
            &host,
            r#"for n in {99..20}; do eval "exec $n>>w/log"; done
            { stand_by; for n in {20..99}; do eval "echo $n >&$n; exec $n>&-"; done; echo ended; } &
            for n in {20..99}; do eval "exec $n>&-"; done
            echo passed; wait; echo 100 >>w/log"#,
        );
        script.wait_for("passed");
        host.cut();
        host.go_on();
        script.wait_for("ended");
        if is_taken_over {
            host.take_over_or(Proxy::mend)
        } else {
            host.link.mend()
        }
        assert_eq!(script.code(), 0);
        assert_eq!(at_last(&host, "cat w/log"), host.mount.sh("echo {20..100}").ok());
    }
}

#[test]
fn a_lock_ends_after_the_kept_data_of_its_holder() {
    let fcntl = |mode, kind| {
        format!(
            "export -f gen; exec python3 -c 'import fcntl, os, subprocess; l = open(\"l\", \"{mode}\"); \
             fcntl.lockf(l, fcntl.{kind}); subprocess.run([\"bash\", \"-c\", \"GEN\"]); os._exit(0)'"
        )
    };
    let (flock, mkdir) = ("flock l true", "until mkdir m; do sleep 0.05; done");
    let cases = [
        ("exec 9>>l; flock 9; GEN", flock),
        ("exec 9<l; flock 9; GEN; flock -u 9", flock),
        ("exec 9<l; flock 9; GEN; flock -s 9", "flock -s l true"),
        (&fcntl("a", "LOCK_EX"), flock),
        (&fcntl("r", "LOCK_SH"), flock),
        ("exec 9>m@fd; GEN", mkdir),
        ("mkdir m@pid=$$; GEN", mkdir),
        ("mkdir m@eph; GEN; rmdir m", mkdir),
        ("mkdir m; GEN; mv m n", mkdir),
    ];
    // The lookups of the last two would delay a take-over for the session timeout.
    for (is_taken_over, last) in [(false, 8), (true, 6)] {
        let mut host = Host::new(LASTING, "for n in `seq 0 8`; do mkdir $n; touch $n/{f,l}; done");
        let other = host.server.mount(&[]);
        let start_both = |(n, (holder, lock)): (u8, (&str, &str))| {
            let holder = holder.replace("GEN", "(gen kept >f); echo ended");
            let holder = start(&host, &format!("cd {n}; {holder}"));
            (
                holder,
                Background::start(&other, &format!("cd {n}; {lock} 2>&-; echo {n} $(<f) >seen")),
            )
        };
        let mut scripts: Vec<_> = (0..=last).zip(cases).map(start_both).collect();
        host.cut();
        host.go_on();
        for (holder, _) in &scripts {
            holder.wait_for("ended");
        }
        if is_taken_over {
            host.take_over_or(Proxy::mend)
        } else {
            host.link.mend()
        }
        for (_, next) in &mut scripts {
            assert_eq!(next.code(), 0);
        }
        assert_eq!(
            other.sh("cat ?/seen").ok(),
            other.sh(&format!("seq -f '%g kept' 0 {last}")).ok()
        );
    }
}

/// The calls time out, while the stopped server lets no session expire.
#[test]
fn a_lock_and_its_data_outlast_an_outage_of_all_servers() {
    let mut host = Host::new("hard", ":");
    let mut script = start(&host, "exec 9>>lock; flock 9; (gen kept >d/a); exit");
    host.server.kill();
    host.go_on();
    assert_eq!(script.code(), 0);
    let reader = host.start("cat e/b");
    host.has_waiting(3);
    host.server.start_again();
    reader.wait_for("2");
    assert_eq!(at_last(&host, "flock lock cat d/a"), "kept\n");
}

#[test]
fn kept_data_is_dropped_and_reported_if_its_lock_is_lost() {
    for (options, is_taken_over) in [("hard", false), ("hard,stale=1h", true), (LASTING, false)] {
        let mut host = Host::new(options, "touch e/{1,2,3,4}");
        let area = format!(
            "{} --servers {} locks --create-area /run",
            binary("znode").display(),
            host.server.address()
        );
        host.mount.sh(&format!("{area}; sync -d .")).ok();
        let scripts = [
            "mkdir w/1@eph; (gen old >e/1)",
            "(set -C; : >w/2@eph); (gen old >>e/2)",
            "mkdir run/3; (gen old >e/3)",
            "(gen bystander >e/4)",
        ];
        let mut scripts = scripts.map(|it| start(&host, &format!("{it}; exit")));
        host.cut();
        host.go_on();
        for script in &mut scripts {
            assert_eq!(script.code(), 0);
        }
        let other = host.server.mount(&[]);
        if options == LASTING {
            other.sh(&area.replace("locks --create-area /run", "rm -r /w/1 /w/2 /run/3")).ok();
        }
        wait_until("the locks end", LIMIT, || host.client().stat("/w/1").is_none());
        other.sh("echo next | tee e/{1,2,3}").ok();
        if is_taken_over {
            host.take_over_or(Proxy::mend)
        } else {
            host.link.mend()
        }
        assert_eq!(at_last(&host, "cat e/[1-4]"), "next next next bystander\n", "{options}");
        let reported = host.mount.sh("grep -o '/e/. was lost' @status/problems | sort").ok();
        assert_eq!(reported, "/e/1 was lost\n/e/2 was lost\n/e/3 was lost\n");
    }
}

/// Runs `gen new > t && mv t f` after each command, in a directory of its own, and lets `gen` end
/// in an outage that expires the session. Returns the exit codes, and the values of `f`.
fn publish_in_an_outage(commands: &[&str]) -> (Vec<i32>, String) {
    let host = Host::new("hard", "for n in `seq 0 4`; do mkdir $n; echo old >$n/f; done");
    host.mount.sh("touch w/alive@eph").ok();
    let script = |(n, command)| format!("cd {n}; {command}; (gen new >t) && mv t f; exit");
    let mut scripts: Vec<_> = (0..).zip(commands).map(|it| start(&host, &script(it))).collect();
    host.cut();
    host.go_on();
    wait_until("the session ends", LIMIT, || host.client().stat("/w/alive").is_none());
    host.link.mend();
    let codes = scripts.iter_mut().map(Background::code).collect();
    (codes, at_last(&host, &format!("cat [0-{}]/f", commands.len() - 1)))
}

#[test]
fn a_file_whose_kept_data_was_dropped_replaces_nothing() {
    let outcome = publish_in_an_outage(&["mkdir l@eph", "(set -C; : >l@eph)"]);
    assert_eq!(outcome, (vec![1, 1], "old old\n".into()));
}

#[test]
fn a_registration_is_no_lock_and_costs_no_output() {
    let registrations = [
        "echo ip >web1@eph",
        "touch web1@eph",
        "echo ip >web1@pid=$$",
        "echo ip >u; mv u web1@eph",
    ];
    assert_eq!(publish_in_an_outage(&registrations), (vec![0; 4], "new new new new\n".into()));
}

#[test]
fn a_mount_that_stops_in_an_outage_reports_its_kept_data() {
    let mut host = Host::new("hard", ":");
    let mut script = start(&host, "gen kept >>d/a");
    host.cut();
    host.go_on();
    assert_eq!(script.code(), 0);
    assert_eq!(host.mount.stop(Signal::SIGTERM).code(), Some(3));
    let log = host.mount.process().wait_for_log("the mount stopped before a server answered");
    assert!(log.lines().last().unwrap().contains("exiting with data lost"), "{log}");
    let unit = include_str!("../../../../docs/systemd/znode-mount@.service");
    assert!(unit.lines().any(|line| line == "RestartPreventExitStatus=3"));
}

#[test]
fn a_close_commits_if_an_unfenced_lock_was_lost_before_it() {
    let host = Host::new("hard", ":");
    let mut script = start(&host, "mkdir w/m@eph; { echo one; stand_by >&2; } >d/a");
    host.server.mount(&[]).sh("rmdir w/m").ok();
    host.mount.sh("sync -d .").ok();
    host.go_on();
    assert_eq!(script.code(), 0);
    assert_eq!(at_last(&host, "cat d/a"), "one\n");
}

/// `/proc/PID/stat` can wait for that close.
#[test]
fn the_holder_of_a_lock_can_close_a_written_file_by_exec() {
    let host = Host::new("hard", ":");
    let python =
        "import os; os.write(os.open('d/a', os.O_WRONLY), b'9'); os.execlp('true', 'true')";
    assert_eq!(host.start(&format!("mkdir w/m@eph; python3 -c \"{python}\"")).code(), 0);
    assert_eq!(at_last(&host, "cat d/a"), "9\n");
}

#[test]
fn a_late_append_does_not_displace_a_late_write_of_the_same_host() {
    let host = Host::new("timeout=30", "echo 0000000 > w/f");
    let appended = host.scratch.join("appended").display().to_string();
    let wait = format!("echo ready; until [ -e {appended} ]; do sleep 0.1; done");
    let _first = start(&host, &format!("(gen tail >>w/f); touch {appended}"));
    let second = format!("(exec sh -c 'cd /; ({wait}) >&2; echo part' 1<>w/f); echo ended");
    let second = start(&host, &second);
    host.cut();
    host.go_on();
    second.wait_for("ended");
    host.link.mend();
    assert_eq!(at_last(&host, "cat w/f"), "part 00 tail\n");
}

#[test]
fn by_default_a_late_commit_is_made_unless_another_host_has_written_since() {
    let host = Host::new("timeout=30", "echo old | tee w/kept w/overtaken w/part");
    let scripts = [">w/kept", ">w/overtaken", "1<>w/part"]
        .map(|output| start(&host, &format!("(gen late {output}); echo ended")));
    host.cut();
    host.go_on();
    for script in &scripts {
        script.wait_for("ended");
    }
    let listing = host.start("echo e/*");
    host.server.mount(&[]).sh("echo newer | tee w/overtaken w/part").ok();
    host.link.mend();
    listing.wait_for("e/b");
    assert_eq!(at_last(&host, "cat w/kept w/overtaken w/part"), "late newer newer\n");
    host.mount.sh("grep 'written to /w/overtaken was lost' @status/problems").ok();
}

/// Lets each output of `gen late` wait for a server while another host runs a script in `w`. Returns
/// the values in `w`, and the names of the files whose data is reported as lost.
fn write_late(outputs: &[&str], meanwhile: &str) -> (String, String) {
    let host = Host::new(LASTING, "echo 0123456789 | tee w/{1,2,3}");
    let script = |output| start(&host, &format!("cd w; (gen late {output}); echo ended"));
    let scripts: Vec<_> = outputs.iter().map(script).collect();
    host.cut();
    host.go_on();
    for script in &scripts {
        script.wait_for("ended");
    }
    host.server.mount(&[]).sh(&format!("cd w; {meanwhile}")).ok();
    host.link.mend();
    let values = at_last(&host, "cat w/*");
    let lost =
        host.mount.sh(r"sed -n 's|.*/w/\(.\) was lost.*|\1|p' @status/problems | sort | xargs");
    (values.trim().into(), lost.ok().trim().into())
}

#[test]
fn a_late_whole_value_is_dropped_after_any_write_of_another_host() {
    let meanwhile = "echo 0123456789 >1; touch 2 4";
    let outcome = write_late(&[">1", ">2", ">3", ">4"], meanwhile);
    assert_eq!(outcome, ("0123456789 0123456789 late".into(), "1 2 4".into()));
}

#[test]
fn a_dropped_empty_value_is_listed_unless_the_file_is_empty_anyway_or_a_lock() {
    let host = Host::new(LASTING, "echo old | tee w/{list,empty,lock}");
    let go = host.scratch.join("go");
    let wait = format!("cd /; (echo ready; until [ -e {} ]; do sleep 0.1; done) >&2", go.display());
    let job = |open| format!("(exec {open}; exec sh -c '{wait}'); echo ended");
    let scripts = [">w/list", ">w/empty", "9>w/lock; flock 9"].map(|open| start(&host, &job(open)));
    host.cut();
    host.go_on();
    for script in &scripts {
        script.wait_for("ended");
    }
    host.server.mount(&[]).sh("touch w/list; : > w/empty; echo pid >> w/lock").ok();
    host.link.mend();
    assert_eq!(at_last(&host, "cat w/list w/empty"), "old\n");
    let problems = host.mount.sh("grep 'was lost' @status/problems").ok();
    assert!(problems.contains("/w/list") && problems.lines().count() == 1, "{problems}");
}

#[test]
fn a_late_write_in_place_outlasts_a_touch_unless_it_replaces_the_value_or_depends_on_a_read() {
    let host = Host::new(LASTING, "echo db1 | tee w/all; echo 0123456789 | tee w/{part,read}");
    let scripts = ["gen db2 1<>all", "gen db2 1<>part", "exec 1<>read; read -n 1 <&1; gen db2"]
        .map(|job| start(&host, &format!("cd w; ({job}); echo ended")));
    host.cut();
    host.go_on();
    for script in &scripts {
        script.wait_for("ended");
    }
    host.server.mount(&[]).sh("echo db1 >w/all; touch w/{part,read}").ok();
    host.link.mend();
    assert_eq!(at_last(&host, "cat w/*"), "db1 db2 456789 0123456789\n");
    assert_eq!(host.mount.sh("grep -c 'was lost' @status/problems").ok(), "2\n");
}

/// The close of the descriptor that has created the file sets its empty value again.
#[test]
fn the_end_of_a_new_empty_file_does_not_displace_a_late_value_of_the_same_host() {
    let host = Host::new(LASTING, ":");
    let creator = std::fs::File::create(host.mount.join("w/f")).unwrap();
    let writer = start(&host, "(gen late >w/f); echo ended");
    host.cut();
    drop(creator);
    host.go_on();
    writer.wait_for("ended");
    host.link.mend();
    assert_eq!(at_last(&host, "cat w/f"), "late\n");
}

#[test]
fn a_late_partial_write_is_stored_beside_that_of_another_host() {
    let write = "put() { printf $3 | dd of=$1 seek=$2 bs=9 oflag=seek_bytes conv=notrunc; }";
    let meanwhile = format!("{write}; put 1 7 XY; put 2 3 XY; put 3 9 XYZ; echo >>3");
    let outcome = write_late(&["1<>1", "1<>2", "1<>3"], &meanwhile);
    assert_eq!(outcome, ("late 56XY9 012XY56789 012345678XYZ".into(), "2 3".into()));
}

#[test]
fn replacing_a_value_does_not_download_it() {
    let host = Host::new(LASTING, "for n in {1..10}; do echo old >w/$n; done");
    let sent = || host.mount.sh("sed -n 's/^requests_sent *//p' @status/stats").ok();
    let sent = || sent().trim().parse::<u64>().unwrap();
    host.mount.sh("ls -l w; cat w/{1..5} >/dev/null").ok();
    let requests = |name: u32| {
        let before = sent();
        let _file = std::fs::File::create(host.mount.join(format!("w/{name}"))).unwrap();
        sent() - before
    };
    // An open takes more requests if a cache has expired.
    let (cached, unread) = ((1..=5).map(requests).min(), (6..=10).map(requests).min());
    assert_eq!(unread, cached);
}

/// The program ends while its close still waits for the reply.
#[test]
fn a_commit_that_becomes_late_on_its_way_spares_a_newer_value() {
    let host = Host::new(LASTING, "echo old | tee w/{1,2}");
    let mut scripts = [">w/1", "1<>w/2"].map(|output| start(&host, &format!("gen late {output}")));
    host.link.fall_silent();
    host.go_on();
    for script in &mut scripts {
        assert_eq!(script.code(), 0);
    }
    host.server.mount(&[]).sh("echo newer | tee w/{1,2}").ok();
    host.link.speak();
    assert_eq!(at_last(&host, "cat w/{1,2}"), "newer newer\n");
    assert_eq!(host.mount.sh("grep -c 'was lost' @status/problems").ok(), "2\n");
}
