//! Runs the tour and the README's sessions with two mounts as they are printed, in two shells on
//! a `znode demo` outside the source tree. The tour also runs on two hosts in production.
//!
//! `a$ ` and `b$ ` precede the commands of each shell, and other lines are the output of both. A
//! command that ends with `# waits` must run until a command of the other shell lets it end.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use znodefs_tests::binaries::read_page;
use znodefs_tests::process::die_with_this_thread;
use znodefs_tests::process::finished_lines;
use znodefs_tests::{Production, Shell, wait_for, wait_until};

use crate::demo::{LIMIT, Place};

struct Step<'a> {
    /// 0 for `a`, 1 for `b`.
    terminal: usize,
    command: &'a str,
    printed: Vec<&'a str>,
}

fn console_blocks(page: &str) -> impl Iterator<Item = &str> {
    page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next())
}

fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = console_blocks(page).filter(|block| !block.starts_with("$ "));
    for line in blocks.flat_map(str::lines) {
        match ["a$ ", "b$ "].iter().position(|prompt| line.starts_with(prompt)) {
            Some(terminal) => steps.push(Step { terminal, command: &line[3..], printed: vec![] }),
            None => steps.last_mut().expect("a command before output").printed.push(line),
        }
    }
    steps
}

/// A shell that reads its commands one by one.
struct Terminal {
    shell: Child,
    /// Gets a line with the exit status of each command.
    statuses: PathBuf,
    commands: usize,
}

impl Terminal {
    fn open(shell: &Shell, statuses: PathBuf, screen: &Path) -> Terminal {
        let screen = || File::options().create(true).append(true).open(screen).unwrap();
        let mut command = Command::new("bash");
        shell.prepare(command.env_clear().env("PATH", "/usr/bin:/bin")).process_group(0);
        command.stdin(Stdio::piped()).stdout(screen()).stderr(screen());
        die_with_this_thread(&mut command);
        Terminal { shell: command.spawn().unwrap(), statuses, commands: 0 }
    }

    fn enter(&mut self, command: &str) {
        let input = self.shell.stdin.as_mut().unwrap();
        writeln!(input, "{command}\necho $? >> '{}'", self.statuses.display()).unwrap();
        self.commands += 1;
    }

    /// Returns the exit status of the last command, once it has ended.
    fn status(&self) -> Option<String> {
        let statuses = std::fs::read_to_string(&self.statuses).ok()?;
        statuses.lines().nth(self.commands - 1).map(str::to_string)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.shell.id().cast_signed()), Signal::SIGKILL);
        let _ = self.shell.wait();
    }
}

/// Removes what differs from run to run: times, zxids, sessions and the author in the
/// history, whose lines always have a zxid.
fn comparable(line: &str) -> String {
    if !line.contains(" 0x") {
        return line.trim_end().to_string();
    }
    let before_host = line.split("  by ").next().unwrap_or(line);
    let is_fixed = |word: &&str| !word.contains(|letter: char| letter.is_ascii_digit());
    before_host.split_whitespace().filter(is_fixed).collect::<Vec<_>>().join(" ")
}

/// Returns the complete lines of output, without the shell's reports of killed jobs.
fn shown(screen: &Path) -> Vec<String> {
    let text = finished_lines(screen);
    text.split_inclusive('\n').filter(|line| !line.contains(" Killed ")).map(comparable).collect()
}

fn follow(place: &Place, steps: &[Step]) {
    follow_in(&place.directory, &vec![Shell::new(&place.directory); 2], steps);
}

fn follow_in(directory: &Path, shells: &[Shell], steps: &[Step]) {
    let screen = directory.join("screen");
    let open =
        |(number, shell)| Terminal::open(shell, directory.join(format!("{number}")), &screen);
    let mut terminals: Vec<_> = shells.iter().enumerate().map(open).collect();
    let mut expected = Vec::new();
    // The terminal whose last command waits.
    let mut waiting: Option<usize> = None;
    let mut previous = 0;
    for Step { terminal, command, printed } in steps {
        if std::mem::replace(&mut previous, *terminal) != *terminal {
            // Both mounts catch up while a reader changes windows.
            Shell::new(directory).sh("sync -d znodefs-demo/a znodefs-demo/b").ok();
        }
        if let Some(waiting) = waiting {
            assert_eq!(terminals[waiting].status(), None, "no wait before {command}");
        }
        terminals[*terminal].enter(command);
        let mut ending = vec![*terminal];
        if command.ends_with("# waits") {
            waiting = ending.pop();
        } else if !printed.is_empty() {
            ending.extend(waiting.take());
        }
        expected.extend(printed.iter().copied().map(comparable));
        let has_ended = |terminal: &usize| terminals[*terminal].status().is_some();
        let is_done = || ending.iter().all(has_ended) && shown(&screen).len() >= expected.len();
        let done = wait_for(LIMIT, || is_done().then_some(()));
        assert_eq!(shown(&screen), expected, "{command}");
        assert!(done.is_some(), "{command} did not end");
        for terminal in ending {
            assert_eq!(terminals[terminal].status().unwrap(), "0", "{command}");
        }
    }
    assert_eq!(waiting, None);
}

#[test]
fn the_tour_works_as_printed() {
    let page = read_page("docs/tour.md");
    let place = Place::new();
    let demo = place.start();
    let mut start = format!("$ znode demo\n{}", demo.log_text());
    for (index, default) in ["21811", "21812", "21813"].into_iter().enumerate() {
        start = start.replace(&format!(":{}", place.port + index as u16), &format!("@{default}"));
    }
    let of_one_shell = console_blocks(&page).filter(|block| block.starts_with("$ "));
    assert_eq!(of_one_shell.collect::<Vec<_>>(), [start.replace('@', ":")]);

    let steps = steps(&page);
    for topic in ["inotifywait", "flock", "kill -9", "@pid=", "rm -rf", "znode undo"] {
        assert!(steps.iter().any(|step| step.command.contains(topic)), "no step has {topic}");
    }
    follow(&place, &steps);
    wait_until("the demo reports the leader", LIMIT, || demo.log_text().contains("SIGKILL"));
    place.stop(demo);
}

/// Follows the steps of a page on a demo of its own.
fn follow_on_a_new_demo(steps: &[Step]) {
    let place = Place::new();
    let demo = place.start();
    follow(&place, steps);
    place.stop(demo);
}

#[test]
fn the_recording_shows_a_watcher_and_a_lock_as_they_work() {
    let page = read_page("scripts/pictures/demo.md");
    let steps = steps(&page);
    assert_eq!(steps.iter().filter(|step| step.command.ends_with("# waits")).count(), 2);
    follow_on_a_new_demo(&steps);
}

#[test]
fn the_readme_shows_a_write_after_a_replica_was_killed() {
    let page = read_page("README.md");
    let steps = steps(&page);
    assert!(steps.iter().any(|step| step.command.starts_with("kill -9")));
    follow_on_a_new_demo(&steps);
}

#[test]
fn the_tour_works_in_production() {
    let mut production = Production::start();
    let home = production.host("web1").home().to_owned();
    let demo = home.join("znodefs-demo");
    production.host("web1").sh("mkdir znodefs-demo").ok();
    std::fs::write(demo.join("env"), "cd -P znodefs-demo").unwrap();
    for id in production.ensemble.ids() {
        symlink(production.ensemble.data_directory(id), demo.join(format!("replica{id}"))).unwrap();
        let pid = production.ensemble.process(id).pid().to_string();
        std::fs::write(demo.join(format!("replica{id}.pid")), pid).unwrap();
    }
    let hosts = ["web1", "web2", "admin"].map(|name| production.host(name));
    let mounts = [hosts[0].mount(&[]), hosts[1].mount(&[])];
    mounts[0].sh("mkdir -m 1777 run; setfattr -n user.znode.locks -v 1 run").ok();
    symlink(&*mounts[0], demo.join("a")).unwrap();
    symlink(&*mounts[1], demo.join("b")).unwrap();
    for host in &hosts[1..] {
        symlink(&demo, host.home().join("znodefs-demo")).unwrap();
    }
    let page = read_page("docs/tour.md");
    let mut steps = steps(&page);
    // A service user can neither kill a replica nor read its files.
    steps.insert(0, Step { terminal: 2, command: steps[0].command, printed: Vec::new() });
    for step in &mut steps {
        if step.command.contains("leader") || step.command.contains("znoded") {
            step.terminal = 2;
        }
    }
    follow_in(&home, &hosts.map(|host| host.shell()), &steps);
}
