//! Completion with the Tab key in real shells, which `completion.py` drives.

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Directory, Server, WireClient, Znoded};

use crate::znode::Service;

/// Names that mean something to a shell.
const NAMES: [&str; 12] = [
    "$(touch RAN)",
    "`touch RAN`",
    ";touch RAN",
    "'; touch RAN; '",
    "\"; touch RAN; \"",
    "(touch RAN)",
    ">RAN",
    "web 1 ",
    "host:80=x@y",
    "*[a]{b,c}?~#%^",
    r"a\nb\\!!",
    "grüße",
];

fn completed_names_stay_text(shell: &str) {
    let (server, directory) = (Znoded::start(), Directory::new());
    let mut client = WireClient::connect(&server.address());
    // The keys to type, and the znode that they must name.
    let mut cases = Vec::new();
    for (number, name) in NAMES.iter().enumerate() {
        client.create(&format!("/{number}"), None);
        cases.push((format!("znode get /{number}/\t"), format!("/{number}/{name}")));
    }
    client.create("/d", None);
    client.create("/d/a b:c", None);
    let mut add = |keys: &str, path: &str| cases.push((keys.into(), path.into()));
    add("znode get /d/\to\t", "/d/a b:c/one $(touch RAN)");
    add("znode get /d/a\\ b:\to\t", "/d/a b:c/one $(touch RAN)");
    add("znode get '/d/a b:c/o\t", "/d/a b:c/one $(touch RAN)");
    add("znode get \"/d/a b:c/o\t", "/d/a b:c/one $(touch RAN)");
    let keys = format!("znode -s {}/d ge\t--syn\t/a\to\t", server.address());
    add(&keys, "/d/a b:c/one $(touch RAN)");
    let mut input = String::new();
    for (keys, path) in &cases {
        // The echo of the command line does not contain this.
        let value = format!("value of {}.", path.replace('/', "|"));
        if client.stat(path).is_none() {
            client.create(path, Some(value.as_bytes()));
        }
        // A busy machine may need more than the second that completion waits by default.
        let keys = keys.replacen("znode", "znode --connect-timeout 20", 1);
        input += &format!("{keys}\0{value}\n");
    }
    std::fs::write(directory.join("cases"), input).unwrap();
    let script = source_directory().join("tests/cli/data_commands/completion.py");
    let (directory_name, script) = (directory.display(), script.display());
    let line = format!("cd {directory_name} && /usr/bin/python3 -B {script} {shell} < cases");
    Service::of(&server).sh(&line).ok();
    assert!(!directory.join("RAN").exists());
}

#[test]
fn completed_names_stay_text_in_bash() {
    completed_names_stay_text("bash");
}

#[test]
fn completed_names_stay_text_in_zsh() {
    completed_names_stay_text("zsh");
}

#[test]
fn completed_names_stay_text_in_fish() {
    completed_names_stay_text("fish");
}
