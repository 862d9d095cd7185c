//! The programs that run while rules change: watchers, lock holders and the console.

use std::collections::BTreeSet;

use nix::sys::signal::Signal;
use znodefs_tests::ensemble::SERVICE_LIMIT;
use znodefs_tests::restarts::settle;
use znodefs_tests::{Background, Mount, Production, Ran, Server, wait_for, wait_until};

/// `inotifywait` and `znode watch` on `/live`, which is empty at first.
pub struct Watchers {
    pub inotify: Background,
    pub znode: Background,
}

impl Watchers {
    pub fn start(mount: &Mount) -> Watchers {
        let start = |script| Background::in_shell(&mount.shell(), script);
        let inotify = start("exec inotifywait -m -e create,delete,modify --format '%e %f' live");
        let znode = start(
            "exec znode watch -ri /live > >(while read -r a b _; do echo $a ${b#/live/}; done)",
        );
        inotify.wait_for("Watches established.");
        znode.wait_for("ready /live");
        Watchers { inotify, znode }
    }

    /// Waits until the events of both add up to the names in the tree.
    #[track_caller]
    pub fn agree_with(&mut self, production: &Production) {
        settle(&production.address());
        let expected = BTreeSet::from_iter(production.client().children("/live"));
        for watcher in [self.inotify.process(), self.znode.process()] {
            let agrees = || (names_after(&watcher.log_text()) == expected).then_some(());
            assert!(
                wait_for(SERVICE_LIMIT, agrees).is_some(),
                "{expected:?}\n{}",
                watcher.log_text()
            );
        }
    }
}

fn names_after(events: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (event, name) in events.to_lowercase().lines().filter_map(|line| line.split_once(' ')) {
        if event.starts_with("create") {
            assert!(names.insert(name.into()), "{name} is created twice:\n{events}");
        } else if event.starts_with("delete") {
            assert!(names.remove(name), "{name} is deleted twice:\n{events}");
        }
    }
    names
}

/// A process with each kind of lock in `/jobs`.
pub struct Holder(Background);

impl Holder {
    pub fn start(mount: &Mount) -> Holder {
        let script = "set -e; cd jobs; mkdir pid@pid=$$ dir@pid=$$,container; echo $$ > dir/pid
            echo here > member@pid=$$; exec 8> fd@fd 9>> file; flock 9; echo held; exec sleep 600";
        let holder = Background::in_shell(&mount.shell(), script);
        holder.wait_for("held");
        Holder(holder)
    }

    /// Kills it, and takes all its locks on another mount.
    #[track_caller]
    pub fn hand_over(mut self, next: &Mount) {
        self.0.process().signal(Signal::SIGKILL);
        for name in ["pid", "dir", "member", "fd"] {
            let take = format!("mkdir jobs/{name}@eph && rmdir jobs/{name}");
            wait_until(&take, SERVICE_LIMIT, || next.sh(&take).code == 0);
        }
        next.sh("flock jobs/file true").ok();
    }
}

/// Copies or moves a subtree in a host's console. Prints the response, and then its status.
pub fn in_console(production: &Production, host: &str, paths: [&str; 2], fields: &str) -> Ran {
    settle(&production.address());
    let [path, target] = paths;
    let czxid = production.client().stat(path).unwrap_or_default().czxid.0;
    production.host(host).sh(&format!(
        r#"rm -f web; znode web --listen 127.0.0.1:0 &> web & trap 'kill $!' EXIT
        until url=$(grep -so 'http://.*#token=.*' web); do sleep 0.1; done
        ask() {{ curl -s --noproxy '*' -H "Authorization: Bearer ${{url#*=}}" "${{url%#*}}api" "$@"; }}
        until ask -fo /dev/null -d '{{"call": "data", "path": "/"}}'; do sleep 0.1; done
        ask -w '%{{http_code}}' -d '{{"call": "copy", "path": "{path}", "czxid": "{czxid:#x}",
            "target": "{target}", {fields}}}'"#
    ))
}
