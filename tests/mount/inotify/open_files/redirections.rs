//! Each shell moves descriptors in its own way, and `>` publishes once in all of them.

use znodefs_tests::{Background, Mount, Server, WireClient, Znoded};

/// Each writes the lines `a` and `b` to `f`. `job` does so with a warning and a pause in between.
const REDIRECTIONS: [&str; 10] = [
    "{ echo a; echo warning >&2; echo b; } > f",
    "{ echo a; true > /dev/null 2>&1; x=$(echo b); echo $x; } > f 2>&1",
    "{ env echo a >&2; true 2> /dev/null; echo b >&2; } 2> f",
    "{ echo a; { echo b >&3; } 3>&1; } > f",
    "exec > f; . ./job",
    "exec 8< f 9>> f; . ./job > f",
    "(. ./job) > f",
    "$SH job > f",
    "true | $SH job > f",
    "$SH job > f & wait",
];

fn host(server: &Znoded) -> Mount {
    let mount = server.mount(&[]);
    mount.sh("echo 'echo a; echo warning >&2; sleep 0.05; echo b' > job").ok();
    mount
}

/// Runs a script on an existing file and on a new one.
#[track_caller]
fn expect_commits(server: &Znoded, mount: &Mount, (program, script): (&str, &str), commits: i32) {
    let mut client = WireClient::connect(&server.address());
    let shell = mount.shell().variable("SH", program).variable("SCRIPT", script);
    for is_new in [false, !script.contains("< f")] {
        mount.sh(if is_new { "rm f" } else { "echo old > f" }).ok();
        let before = client.stat("/f").map_or(0, |stat| stat.version);
        assert_eq!(shell.sh(r#"$SH -c "$SCRIPT" && cat f"#).ok(), "a\nb\n", "{program}: {script}");
        assert_eq!(client.stat("/f").unwrap().version - before, commits, "{program}: {script}");
    }
}

#[test]
fn a_redirection_is_one_commit_in_each_shell() {
    let server = Znoded::start();
    let mount = host(&server);
    for shell in ["bash", "dash", "busybox ash", "zsh", "ksh"] {
        for script in REDIRECTIONS {
            let script = script.replace("$SH", shell);
            expect_commits(&server, &mount, (shell, &script), 1);
        }
        // A further commit reports the last close, with which ksh ends the last command.
        let commits = if shell == "ksh" { 2 } else { 3 };
        expect_commits(&server, &mount, (shell, "exec 3> f; echo a >&3; echo b >&3"), commits);
    }
}

#[test]
fn a_file_that_is_left_to_a_child_is_one_commit() {
    let server = Znoded::start();
    let mount = host(&server);
    let popen = "import subprocess; subprocess.Popen(['sh', 'job'], stdout=open('f', 'w')).wait()";
    let fork = "import os, time; f = open('f', 'w')
if os.fork(): f.close(); os.wait()
else: time.sleep(0.05); os.dup2(f.fileno(), 1); os.execlp('sh', 'sh', 'job')";
    for case in [
        ("fish -N", "sh job > f"),
        ("fish -N", "sh job | cat > f"),
        ("fish -N", "sh job > f & wait"),
        ("fish -N", r"command printf 'a\nb\n' > f"),
        ("fish -N", "begin; echo a; command echo b; end > f"),
        ("python3", popen),
        ("python3", fork),
    ] {
        expect_commits(&server, &mount, case, 1);
    }
}

#[test]
fn a_job_in_the_background_does_not_delay_the_commit_of_its_script() {
    let server = Znoded::start();
    let mount = host(&server);
    for (script, value) in [
        ("{ env echo a; sleep 100 & } > f", "a\n"),
        ("exec 3> f; sleep 100 & env echo b >&3; exec 3>&-", "b\n"),
        ("exec {fd}> f; sleep 100 & echo c >&$fd", "c\n"),
        ("sleep 100 & : > f", ""),
    ] {
        assert_eq!(mount.sh(&format!("{script}; cat f; kill $!")).ok(), value, "{script}");
    }
}

#[test]
fn a_redirection_outlasts_a_take_over() {
    let server = Znoded::start();
    let mut mount = server.mount(&[]);
    // The redirection must not get the first handle, which a wrong number could hit by chance.
    mount.sh(": > other").ok();
    let script = "{ echo a; echo begun >&2; until [ -e go ]; do sleep 0.05; done
        echo warning >&2; echo b; } > f";
    let mut job = Background::start(&mount, script);
    job.wait_for("begun");
    mount.take_over(&[&server.address()]);
    mount.sh("mkdir go").ok();
    assert_eq!(job.code(), 0);
    assert_eq!(WireClient::connect(&server.address()).stat("/f").unwrap().version, 1);
}
