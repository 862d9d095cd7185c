//! Two mounts and a writer: readers on the other mount never see an older state than before,
//! however they access it.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::RwLock;
use std::sync::atomic::{AtomicBool, Ordering};

use znodefs_tests::{Background, Server, World, Znoded, on_every_backend, wait_until};

use crate::LIMIT;

on_every_backend!(
    readers_never_see_an_older_state,
    a_recreated_file_is_never_shown_with_its_old_content,
    a_recreated_directory_does_not_show_old_entries,
    sendfile_reads_the_whole_value,
);

/// The number of versions written.
const VERSIONS: usize = 300;

/// The length of the value, according to its content and stat(2), and the number of entries.
#[derive(Debug, Default)]
struct Seen {
    length: usize,
    entries: usize,
}

/// While a thread reads a value, stat(2) shows that value's length to its whole process. The readers
/// stand for separate programs, so none asks then.
static READING: RwLock<()> = RwLock::new(());

impl Seen {
    /// Accesses the file and directory in all ways. The writer creates entry `eN` before the value
    /// of length N.
    fn look(&mut self, root: &Path, looks: usize) {
        let by_content = |seen: &mut Seen| {
            let _reading = READING.read();
            let value = fs::read(root.join("value"));
            let value = value.unwrap_or_else(|error| panic!("the value, {error}, after {seen:?}"));
            let length = value.len();
            assert!(length >= seen.length, "a value of {length} after {seen:?}");
            seen.length = length;
        };
        let by_attributes = |seen: &mut Seen| {
            let _alone = READING.write();
            let file = fs::metadata(root.join("value"));
            let file = file.unwrap_or_else(|error| panic!("the file, {error}, after {seen:?}"));
            let length = file.len() as usize;
            assert!(length >= seen.length, "a length of {length} after {seen:?}");
            seen.length = length;
        };
        let by_listing = |seen: &mut Seen| {
            let names = fs::read_dir(root.join("d")).expect("the directory");
            let entries = names.count();
            assert!(entries >= seen.entries.max(seen.length), "{entries} entries after {seen:?}");
            seen.entries = entries;
        };
        let by_name = |seen: &mut Seen| {
            // The writer created these before the observed state.
            for number in [seen.length, seen.entries].into_iter().filter(|number| *number > 0) {
                let entry = root.join(format!("d/e{number}"));
                assert!(entry.exists(), "e{number} is missing after {seen:?}");
            }
            // Look up names before they exist, so that their absence is cached.
            for ahead in 1..4 {
                let entry = root.join(format!("d/e{}", seen.entries + ahead));
                if entry.exists() {
                    seen.entries += ahead;
                }
            }
        };
        let ways: [&dyn Fn(&mut Seen); 4] = [&by_content, &by_attributes, &by_listing, &by_name];
        for way in 0..ways.len() {
            ways[(way + looks) % ways.len()](self);
        }
    }
}

fn readers_never_see_an_older_state(world: &World) {
    let there = world.mount_again(&[]);
    there.sh("mkdir d; : > value").ok();
    // The other mount's server may lag.
    wait_until("the reader's mount has it", LIMIT, || world.path("value").exists());
    let is_written = AtomicBool::new(false);
    let writing = || {
        let mut value = String::new();
        for number in 1..=VERSIONS {
            fs::write(there.join(format!("d/e{number}")), "").expect("an entry");
            value.push('x');
            fs::write(there.join("value"), &value).expect("a version");
        }
    };
    let reading = |start: usize| {
        let (mut seen, mut looks) = (Seen::default(), start);
        while !is_written.load(Ordering::Acquire) || seen.length < VERSIONS {
            seen.look(&world.mount, looks);
            looks += 1;
        }
        // On a busy machine there may be few rounds.
        let looks = looks - start;
        assert!(looks > 4, "only {looks} looks");
    };
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..3).map(|start| scope.spawn(move || reading(start))).collect();
        scope.spawn(|| {
            writing();
            is_written.store(true, Ordering::Release);
        });
        for reader in readers {
            reader.join().expect("reads are monotonic");
        }
    });
    let count = || fs::read_dir(world.path("d")).expect("the directory").count();
    wait_until("every entry is listed", LIMIT, || count() == VERSIONS);
}

fn a_recreated_file_is_never_shown_with_its_old_content(world: &World) {
    let there = world.mount_again(&[]);
    let mut writer = world.client();
    let is_written = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let (mut newest, mut absences) = (0, 0);
            while !is_written.load(Ordering::Acquire) || newest < VERSIONS {
                match fs::read_to_string(world.path("flip")) {
                    Ok(text) => {
                        let number = text.parse().unwrap_or(newest);
                        assert!(number >= newest, "{number} after {newest}");
                        newest = number;
                    }
                    Err(_) => absences += 1,
                }
            }
            absences
        });
        for number in 1..=VERSIONS {
            writer.create("/flip", Some(number.to_string().as_bytes()));
            if number < VERSIONS {
                writer.delete("/flip").expect("a znode to delete");
            }
        }
        is_written.store(true, Ordering::Release);
        reader.join().expect("reads are monotonic");
    });
    assert_eq!(there.sh("cat flip").ok(), VERSIONS.to_string());
    assert_eq!(world.sh("cat flip; ls | grep -c flip").ok(), format!("{VERSIONS}1\n"));
}

fn a_recreated_directory_does_not_show_old_entries(world: &World) {
    let there = world.mount_again(&[]);
    for round in 0..20 {
        let kind = if round % 2 == 0 { "mkdir n; touch n/inside" } else { "echo file > n" };
        there.sh(&format!("rm -rf n; {kind}")).ok();
        let expected = if round % 2 == 0 { "directory inside\n" } else { "regular file file\n" };
        let script = "stat --printf='%F ' n; if test -d n; then ls n; else cat n; fi";
        wait_until(expected, LIMIT, || world.sh(script).stdout == expected);
    }
}

fn sendfile_reads_the_whole_value(world: &World) {
    let there = world.mount_again(&[]);
    there.sh("echo old > v").ok();
    wait_until("the file is there", LIMIT, || world.sh("cat v").stdout == "old\n");
    // Neither reader calls stat(2), which would tell the kernel the length.
    let length = || fs::File::open(world.path("v")).unwrap().read(&mut [0; 8192]).unwrap();
    let send = "/usr/bin/python3 -Ic 'import os
file = os.open(\"v\", os.O_RDONLY)
while os.sendfile(1, file, None, 1 << 20): pass'";
    for value in ["a-much-longer-value".into(), "short".into(), "x".repeat(5000)] {
        there.sh(&format!("echo {value} > v")).ok();
        let expected = format!("{value}\n");
        wait_until("the value has arrived", LIMIT, || length() == expected.len());
        assert_eq!(world.sh(send).ok(), expected);
    }
}

#[test]
fn sendfile_and_splice_get_whole_values_of_a_file_that_is_rewritten() {
    let server = Znoded::start();
    let [here, there] = [(); 2].map(|()| server.mount(&[]));
    let rewrite = "while :; do for n in 1 300 5000 20 4096 12000; do
        printf %-${n}s $n > f; done; echo written; done";
    let writer = Background::start(&there, rewrite);
    writer.wait_for("written");
    // The pipe keeps its pages beyond the close. The guide promises nothing after a second.
    let script = "
import os, time, concurrent.futures
def read(turn):
    begun = time.monotonic()
    file, (output, pipe) = os.open('f', os.O_RDONLY), os.pipe()
    while os.splice(file, pipe, 1 << 16) if turn % 2 else os.sendfile(pipe, file, None, 1 << 16): pass
    os.close(file); os.close(pipe); os.stat('f')
    with open(output, 'rb') as output: value = output.read()
    return value if time.monotonic() < begun + 1 else b'1'
read(0)
whole = {str(n).ljust(n).encode() for n in (1, 300, 5000, 20, 4096, 12000)}
seen = set()
while len(seen) < len(whole):
    seen |= set(concurrent.futures.ThreadPoolExecutor(3).map(read, range(300)))
print([(value[:6], len(value)) for value in seen - whole])";
    assert_eq!(here.shell().variable("SCRIPT", script).sh("python3 -c \"$SCRIPT\"").ok(), "[]\n");
}
