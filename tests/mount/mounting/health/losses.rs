//! Dropped data leaves a trace on its host, whether or not a program checks its close.

use znodefs_tests::{
    Background, LastRelease, Mount, Proxy, Server, Znoded, binary, free_port, wait_until,
};

use crate::LIMIT;
use crate::health::metric;

#[track_caller]
fn expect_trace(mount: &mut Mount, name: &str, reason: &str) {
    let has_line = |text: String| {
        let path = format!("/{name}");
        text.lines().any(|line| ["lost", &path, reason].iter().all(|part| line.contains(part)))
    };
    wait_until(&format!("{name} is listed"), LIMIT, || {
        has_line(mount.sh("cat @status/problems").ok())
    });
    wait_until(&format!("{name} is logged"), LIMIT, || has_line(mount.process().log_text()));
}

#[test]
fn each_refused_or_discarded_write_is_reported_once() {
    let (server, port) = (Znoded::configured("enforceQuota=true\n", ""), free_port());
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let mount = server.mount(&["-o", &format!("metrics=127.0.0.1:{port}")]);
    let mut mount = mount.with_shell(|shell| shell.variable("Z", znode));
    let harmless = "mkdir q; echo 1 | tee conflict lock log
        exec 3> gone; rm gone; echo x >&3; echo x > f@fd; exec 9> lock; $Z rm /lock; sync -d .";
    mount.sh(harmless).ok();
    assert_eq!(mount.sh("cat @status/problems").ok(), "");
    let cases = [
        ("q/builtin", "{ fill; echo too long; } > $F", "quota"),
        ("q/inherited", "exec 3> $F; fill; (sleep 0.1; date >&3) & exec 3>&-; wait", "quota"),
        ("q/log", "{ fill; date; sleep 1; } >> $F", "quota"),
        ("conflict", "exec 3<> $F; read <&3; $Z set /$F 2; echo 3 >&3", "has changed"),
        ("removed", "{ echo x; $Z rm /$F; } > $F", "no longer exists"),
        ("log", "{ $Z rm /$F; sync -d .; echo x; } >> $F", "not stored"),
        ("fenced", "mkdir l@pid=$$; { echo x; $Z rm /l; } > $F", "lock was lost"),
    ];
    for ((name, script, reason), count) in cases.into_iter().zip(1..) {
        // The quota comes after the open, so that only the commit notices it.
        let fill = "$Z quota set /q --hard-bytes 1000; fill() { $Z quota set /q --hard-bytes 4; }";
        mount.sh(&format!("{fill}; F={name}; {script}; exit $?"));
        expect_trace(&mut mount, name, reason);
        assert_eq!(metric(port, "lost_writes_total"), Some(count), "{name}");
    }
    mount.sh("$Z quota set /q --hard-bytes 4; echo a > q/twice; exec 3> q/twice; echo too long > q/twice; exit $?");
    assert_eq!(mount.sh("cat q/twice").ok(), "a\n", "the first truncation goes with the value");
}

#[test]
fn a_loss_that_write_or_fsync_has_returned_is_only_logged() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let link = Proxy::of(&server.address());
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let mount = Mount::of(link.address(), &["-o", "soft,timeout=4"]);
    let mut mount = mount.with_shell(|shell| shell.variable("Z", znode));
    mount.sh("mkdir q").ok();
    let flushed = "exec 3> q/flushed; $Z quota set /q --hard-bytes 4; date | dd conv=fsync >&3";
    for (script, error, logged) in [
        ("head -c 2000000 /dev/zero > large", "too large", "did not fit"),
        (flushed, "quota", "/q/flushed"),
    ] {
        mount.sh(script).fails(error);
        let is_logged = |line: &str| line.contains("data lost") && line.contains(logged);
        wait_until(script, LIMIT, || mount.process().log_text().lines().any(is_logged));
    }

    mount.sh("date | dd oflag=sync of=q/direct").fails("quota");
    mount.sh("$Z fs write q/f date").fails("Quota exceeded");

    let script = "exec 3> cut; echo opened; until [ -e $HOME/cut ]; do sleep 0.05; done
        date | dd conv=fsync >&3";
    let home = znodefs_tests::Directory::new();
    let mut writer = Background::in_shell(&mount.shell().variable("HOME", home.display()), script);
    writer.wait_for("opened");
    link.cut();
    std::fs::write(home.join("cut"), "").unwrap();
    assert_eq!(writer.code(), 1);
    let is_logged = |line: &str| line.contains("data lost") && line.contains("/cut");
    wait_until("the close drops it", LIMIT, || mount.process().log_text().lines().any(is_logged));
    link.mend();
    wait_until("the outage ends", LIMIT, || mount.sh("sync -d .").code == 0);
    assert_eq!(mount.sh("cat @status/problems").ok(), "");
}

#[test]
fn a_write_that_is_closed_in_an_outage_is_reported() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let mut mount = Mount::of(link.address(), &["-o", "soft,timeout=4"]);
    mount.sh("echo old > cut; touch cut.1").ok();
    let writer = Background::start(&mount, "exec 3> cut; date >&3; echo written; exec sleep 1000");
    writer.wait_for("written");
    link.cut();
    drop(writer);
    expect_trace(&mut mount, "cut", "");
    link.mend();
    wait_until("the outage ends", LIMIT, || mount.sh("sync -d .").code == 0);
    mount.sh("mv cut cut.1 || mv cut cut.1").fails("Input/output error");
    assert_eq!(mount.sh("echo new > cut && mv cut cut.1 && cat cut.1").ok(), "new\n");
}

#[test]
fn a_file_that_has_lost_data_replaces_nothing_until_it_is_written_again() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let mut mount = server.mount(&[]).with_shell(|shell| shell.variable("Z", znode));
    mount.sh("mkdir q d; $Z quota set /q --hard-bytes 8; echo old | tee f d/@data").ok();
    let losses = [
        "echo much too long > q/t",
        "echo one > q/t; echo much too long > q/t",
        "echo one > q/t; echo much too long >> q/t",
        "echo one > q/t; echo much too long >> q/t; echo much too long > q/t",
        "echo one > q/t; { echo a | dd conv=fsync; echo much too long; } > q/t",
        ": > q/t; echo much too long > q/t",
        "echo much too long > q/t; touch q/t; chmod 600 q/t; cat q/t",
        "echo much too long > q/u; mv q/u q/t",
        "echo much too long > q/t; echo end >> q/t",
        "head -c 2000000 /dev/zero > q/t",
        "mkdir l@pid=$$; { echo x; $Z rm /l; } > q/t",
    ];
    for (number, loss) in losses.into_iter().enumerate() {
        mount.sh(&format!("rm -f q/t; {loss}; exit $?"));
        if number == 1 {
            mount.take_over(&[&server.address()]);
        }
        for target in ["f", "d/@data", "item-@seq", "g@eph", "g@pid=1"] {
            mount.sh(&format!("mv q/t {target}")).fails("Input/output error");
        }
        assert_eq!(mount.sh("cat f d/@data; echo [gi]*").ok(), "old\nold\n[gi]*\n", "{loss}");
    }
    let repairs = ["echo new > q/t", ": > q/t", "$Z set /q/t new", "rm q/t; touch q/t"];
    for repair in repairs {
        mount.sh("rm -f q/t; echo much too long > q/t; exit $?");
        mount.sh(&format!("{repair}; mv q/t f")).ok();
    }
}

#[test]
fn a_retry_of_only_the_rename_publishes_no_old_value_and_lists_the_remedy() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let mut mount = server.mount(&[]).with_shell(|shell| shell.variable("Z", znode));
    mount.sh("mkdir q; $Z quota set /q --hard-bytes 8").ok();
    let losses = [
        "echo much too long > q/f",
        "date > q/f; date > q/f; touch q/f",
        "date | dd conv=fsync,notrunc > q/f",
        "mv q/f q/g; date > q/g; mv q/g q/f",
        "head -c 2000000 /dev/zero > q/f",
        "mkdir l@pid=$$; { echo x; $Z rm /l; } > q/f",
    ];
    for (number, loss) in losses.into_iter().enumerate() {
        mount.sh(&format!("echo older > f.1; echo old > q/f; {loss}; exit $?"));
        if number == 1 {
            mount.take_over(&[&server.address()]);
        }
        mount.sh("mv q/f f.1 || mv q/f f.1").fails("Input/output error");
        expect_trace(&mut mount, "q/f", "write it again, or remove it");
        let retry = "cat f.1; echo new > q/f && mv q/f f.1; cat f.1";
        assert_eq!(mount.sh(retry).output(), "older\nnew\n", "{loss}");
    }
}

#[test]
fn a_file_stays_refused_in_take_overs_with_the_last_release() {
    let Some(release) = LastRelease::find() else { return };
    let server = Znoded::start();
    let mut mount = release.mount(&server.address(), &[]);
    mount.sh("echo good > f").ok();
    for successor in [binary("znode-mount"), release.binary("znode-mount")] {
        mount.sh("echo half > t; head -c 2000000 /dev/zero > t").fails("too large");
        mount.take_over_by(&successor, &[&server.address()]);
        mount.sh("mv t f || mv t f").fails("Input/output error");
        assert_eq!(mount.sh("cat f; echo good > t && mv t f").ok(), "good\n");
    }
}

#[test]
fn a_file_that_is_open_at_a_take_over_stays_refused_unless_it_is_written_again() {
    let server = Znoded::configured("enforceQuota=true\n", "");
    let znode = format!("{} --servers {}", binary("znode").display(), server.address());
    let mut mount = server.mount(&[]).with_shell(|shell| shell.variable("Z", znode));
    mount.sh("mkdir q; $Z quota set /q --hard-bytes 8; touch f").ok();
    for (before, after, code) in [
        ("exec 3> q/t; date | dd conv=fsync >&3", ":", 1),
        ("date >> q/t; exec 3> q/t", "date >&3", 1),
        ("date >> q/t; exec 3> q/t; echo new >&3", ":", 0),
    ] {
        let script = format!(
            "echo old > q/t; {before}; echo ready; until [ -e go ]; do sleep 0.05; done
            {after}; exec 3>&-; rm go; mv q/t f || mv q/t f"
        );
        let mut writer = Background::start(&mount, &script);
        writer.wait_for("ready");
        mount.take_over(&[&server.address()]);
        mount.sh(": > go").ok();
        assert_eq!(writer.code(), code, "{before}");
    }
}
