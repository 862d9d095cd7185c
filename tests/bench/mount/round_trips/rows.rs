//! The commands whose round trips are counted, and the znodes that they find.

use std::time::Duration;

use znodefs::path;

use super::remote::Burst;

/// A command, which runs after its preparation on the same mount. `$THERE` is another mount of the
/// tree, and `$SOURCE` a local copy of `tree`.
pub struct Row {
    pub name: &'static str,
    pub prepare: &'static str,
    pub pause: Duration,
    pub script: &'static str,
    /// Begins when the script has created `$READY`.
    pub burst: Option<Burst>,
    /// Whether the mount of its group has the option `fresh`.
    pub is_fresh: bool,
}

const fn row(name: &'static str, prepare: &'static str, script: &'static str) -> Row {
    Row { name, prepare, pause: Duration::ZERO, script, burst: None, is_fresh: false }
}

/// Returns a row that begins when the kernel's attributes have expired.
const fn later(name: &'static str, prepare: &'static str, script: &'static str) -> Row {
    Row { pause: Duration::from_millis(1200), ..row(name, prepare, script) }
}

const DEEP: &str = "cat deep/2/3/4/5/6/7/f";

/// Each group gets a new mount. The directories `out` and `burst` are empty at first.
pub const GROUPS: &[&[Row]] = &[
    &[row("cat, 8 names", "", DEEP), later("cat, 8 names, again", "", DEEP)],
    &[
        row("20 × test -f, cat", "cat f", "for _ in {1..20}; do test -f f; cat f; done"),
        row(
            "20 × Python's read",
            "",
            "/usr/bin/python3 -I -c 'for _ in range(20): open(\"f\").read()'",
        ),
    ],
    &[
        row("cat hosts/*/status", "", "cat hosts/*/status"),
        later("cat hosts/*/status, again", "", "cat hosts/*/status"),
    ],
    &[row("a cat for each host", "", "for host in hosts/*; do cat $host/status; done")],
    &[row("a name that no host has", "", "echo hosts/*/drained")],
    &[row("ls -l of 100 links", "ln -s /{1..100} $THERE/out; sync -d .", "ls -l out")],
    &[row("find", "", "find tree"), later("find, again", "", "find tree")],
    &[row("ls -lR", "", "ls -lR tree"), later("ls -lR, again", "", "ls -lR tree")],
    &[row("grep -r", "", "grep -r x tree"), later("grep -r, again", "", "grep -r x tree")],
    &[row("inotifywait -r", "", "watch -r tree; kill $!")],
    &[
        row("ls of 10,000", "", "ls large"),
        row("ls of 10,000 after a change", "echo x > $THERE/large/new", "ls large"),
        row("take an item of 10,000", "", "item=large/$(ls large | tail -1); cat $item; rm $item"),
    ],
    &[row("ls -l of 10,000", "", "ls -l large")],
    &[
        later("write and mv", "echo a > out/f", "echo b > out/new; mv out/new out/f"),
        later("sed -i", "", "sed -i s/b/c/ out/f"),
        later("a save in vim", "", "vim -N -u NONE -i NONE -e -c s/c/d/ -c wq out/f"),
    ],
    &[
        row("echo > f", "echo a > out/f", "echo b > out/f"),
        row("echo >> f", "", "echo c >> out/f"),
        row("chmod", "", "chmod 755 out/f"),
        row("rm", "", "rm out/f"),
        row("a mkdir lock", "", "mkdir out/lock@pid=$$; rmdir out/lock@pid=$$"),
    ],
    &[
        Row { is_fresh: true, ..row("cat f, fresh", "cat f", "cat f") },
        Row { is_fresh: true, ..row("ls -l of 3 files, fresh", "ls -l tree", "ls -l tree/[amz]") },
    ],
    &[row("cp -r", "", "cp -r $SOURCE out")],
    &[row("cp -a", "", "cp -a $SOURCE out")],
    &[row("rsync -a", "", "rsync -a $SOURCE out")],
    &[
        row(
            "flock",
            "flock f true; mktemp -up out > $SOURCE.name; touch $(< $SOURCE.name)",
            "flock $(< $SOURCE.name) true",
        ),
        row("flock, again", "", "flock $(< $SOURCE.name) true"),
    ],
    &[
        Row {
            burst: Some(Burst::Creations),
            ..row("10,000 remote creations", "ls burst", "burst create new9999")
        },
        Row {
            burst: Some(Burst::Renames),
            ..row("1,000 remote renames", "", "burst moved_to moved999")
        },
    ],
];

/// Defines `watch`, which returns when `inotifywait` prints events to descriptor 3, and `burst`,
/// which waits for an event with a name.
pub const PRELUDE: &str = "set -e
watch() { exec 3< <(exec inotifywait -m \"$@\" 2>&1); grep -qm1 established <&3; }
burst() { watch -e $1 burst; : > $READY; grep -qm1 $2 <&3; kill $!; }";

/// Returns a binary tree with 3 files in each directory, as paths with whether they are files.
pub fn tree(top: &str, levels: u32) -> Vec<(String, bool)> {
    let files = ["a", "m", "z"].map(|name| (path::join(top, name), true));
    let directories = ["left", "right"].into_iter().filter(|_| levels > 1);
    let below = directories.flat_map(|name| tree(&path::join(top, name), levels - 1));
    [(top.to_string(), false)].into_iter().chain(files).chain(below).collect()
}

/// Returns all znodes that the rows read, parents first.
pub fn znodes() -> Vec<(String, bool)> {
    let deep = "/deep/2/3/4/5/6/7/f";
    let above = deep.match_indices('/').skip(1).map(|(end, _)| &deep[..end]);
    let directories =
        above.chain(["/burst", "/hosts", "/large"]).map(|path| (path.to_string(), false));
    let files = ["/f", deep].map(|path| (path.to_string(), true));
    let host = |host| [(format!("/hosts/{host}"), false), (format!("/hosts/{host}/status"), true)];
    let large = (0..10_000).map(|item| (format!("/large/item{item:05}"), true));
    directories
        .chain(files)
        .chain((0..100).flat_map(host))
        .chain(large)
        .chain(tree("/tree", 5))
        .collect()
}
