//! Every client test must run on an ensemble whose members are restarted, or have an exception with
//! a reason; and exceptions must refer to existing tests.

use std::path::Path;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::restarts::{Exception, exceptions};

use crate::{assert_none, read, sources};

/// The folders of the test programs with client tests. The others test servers.
const OF_CLIENTS: &[&str] = &[
    "tests/cli",
    "tests/distribution",
    "tests/mount",
    "tests/server/malformed_input",
    "tests/server/protocol",
    "tests/server/third_party_clients",
];

/// Returns the files of such a program with their module paths.
fn modules() -> Vec<(String, String)> {
    let is_program = |folder: &&Path| source_directory().join(folder).join("main.rs").exists();
    let sources = sources(".rs");
    let of_clients = sources.iter().filter(|path| OF_CLIENTS.iter().any(|of| path.starts_with(of)));
    let modules = of_clients.filter_map(|path| {
        let program = path.ancestors().find(is_program)?;
        let name = path.strip_prefix(program.parent()?).ok()?.to_str()?;
        let module = name.trim_end_matches(".rs").trim_end_matches("/main").replace('/', "::");
        Some((module, read(path)))
    });
    modules.collect()
}

/// Returns the tests that run on only one kind of server. Tests in a list have no `#[test]`
/// attribute.
fn tests_of_their_own(text: &str) -> Vec<&str> {
    let pairs = text.lines().zip(text.lines().skip(1));
    let tests = pairs.filter(|(attribute, _)| attribute.trim() == "#[test]");
    tests.filter_map(|(_, line)| line.trim().strip_prefix("fn ")?.split('(').next()).collect()
}

#[test]
fn every_client_test_runs_with_restarts_or_has_an_exception() {
    let listed: Vec<_> =
        exceptions().into_iter().filter(|one| one.exception == Exception::LeftOut).collect();
    let mut findings = Vec::new();
    for (module, text) in modules() {
        for test in tests_of_their_own(&text) {
            if !listed.iter().any(|one| one.names(&module, test)) {
                findings.push(format!("{module}::{test}"));
            }
        }
    }
    assert_none("neither run with restarts nor in tests/common/restarts/exceptions.txt", findings);
}

#[test]
fn exceptions_refer_to_existing_tests() {
    let modules = modules();
    let mut findings = Vec::new();
    for one in exceptions() {
        let text = modules.iter().find(|(module, _)| module == one.module).map(|(_, text)| text);
        let function = format!("fn {}(", one.test);
        if !text.is_some_and(|text| one.test == "*" || text.contains(&function)) {
            findings.push(format!("{}::{}", one.module, one.test));
        }
        if one.reason.is_empty() {
            findings.push(format!("{}::{} has no reason", one.module, one.test));
        }
    }
    assert_none("tests/common/restarts/exceptions.txt names unknown tests", findings);
}
