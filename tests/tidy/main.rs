//! Conventions that no compiler checks: state machines without I/O, the length of files, and
//! references in the documentation. Reads only the sources.

mod dependencies;
mod layers;
mod layout;
mod monitoring;
mod restarts;
mod scripts;

use std::path::{Path, PathBuf};

use znodefs_tests::binaries::source_directory;

/// The maximum length of a file.
const FILE_LINES_MAX: usize = 800;

/// State machines, whose time, randomness, files and sockets are inputs so that the simulator can
/// run them. The crates among them have no dependencies for I/O, so this only
/// looks for the standard library.
const PURE: &[&str] = &[
    "src/cli/mirror/entry.rs",
    "src/cli/mirror/failures.rs",
    "src/cli/mirror/plan",
    "src/cli/mirror/plan.rs",
    "src/cli/mirror/unwritten.rs",
    "src/client/recipe/lease.rs",
    "src/client/recipe/changes/watched_tree.rs",
    "src/client/session",
    "src/client/session.rs",
    "src/client/recipe/contender.rs",
    "src/file_view",
    "src/wire",
    "server/core",
    "server/src/replica",
    "server/src/replica.rs",
    "mount/core",
    "mount/src/locks/holder",
    "mount/src/locks/holder.rs",
];

/// Names that give access to clocks, randomness or I/O.
const IMPURE: &[&str] = &[
    "tokio",
    "std::fs",
    "std::env",
    "std::thread",
    "TcpListener",
    "TcpStream",
    "UdpSocket",
    "Instant",
    "SystemTime::now",
    ".elapsed(",
    "\"/proc",
    " rand::",
    "getrandom",
    "Rng::new",
];

/// Returns all files in the repository with this ending, relative to the root.
fn sources(ending: &str) -> Vec<PathBuf> {
    let listed = std::process::Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(source_directory())
        .output()
        .expect("git");
    assert!(listed.status.success(), "the sources are a git repository");
    let names = String::from_utf8(listed.stdout).expect("names in UTF-8");
    let named = names.lines().filter(|name| name.ends_with(ending)).map(PathBuf::from);
    named.filter(|path| source_directory().join(path).exists()).collect()
}

fn read(path: impl AsRef<Path>) -> String {
    let path = source_directory().join(path);
    let bytes = std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    // Inputs of the fuzzer are not text.
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Fails with all findings.
#[track_caller]
fn assert_none(rule: &str, findings: Vec<String>) {
    assert!(findings.is_empty(), "{rule}:\n{}", findings.join("\n"));
}

#[test]
fn every_file_has_a_header() {
    let silent = |path: &PathBuf| !read(path).starts_with("//!");
    let findings = sources(".rs").into_iter().filter(silent).map(|path| path.display().to_string());
    assert_none("every file starts with a //! header", findings.collect());
}

#[test]
fn no_file_exceeds_the_maximum_length() {
    let mut findings = Vec::new();
    for path in sources(".rs") {
        let lines = read(&path).lines().count();
        if lines > FILE_LINES_MAX {
            findings.push(format!("{}: {lines} lines", path.display()));
        }
    }
    assert_none("at most 800 lines", findings);
}

#[test]
fn state_machines_use_no_clock_randomness_disk_or_network() {
    let mut findings = Vec::new();
    for path in sources(".rs") {
        if !PURE.iter().any(|pure| path.starts_with(pure)) {
            continue;
        }
        for (number, line) in read(&path).lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            for word in IMPURE.iter().filter(|word| code.contains(**word)) {
                findings.push(format!("{}:{}: {word}", path.display(), number + 1));
            }
        }
    }
    assert_none("these modules take such things as arguments", findings);
}

#[test]
fn no_file_contains_paths_of_one_machine() {
    // Assembled, so that this file is not a finding.
    let machine_paths = ["work", "root", "home"].map(|name| format!("/{name}/"));
    let mut findings = Vec::new();
    for path in sources("") {
        for (number, line) in read(&path).lines().enumerate() {
            if machine_paths.iter().any(|machine_path| line.contains(machine_path)) {
                findings.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    assert_none("the project works on every machine", findings);
}

#[test]
fn documentation_only_refers_to_existing_scripts_and_pages() {
    let mut findings = Vec::new();
    for document in sources(".md") {
        let text = read(&document);
        let folder = document.parent().unwrap_or(Path::new(""));
        for target in text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next()) {
            let is_page = !target.is_empty() && !target.contains("://");
            if is_page && !source_directory().join(folder).join(target).exists() {
                findings.push(format!("{}: no page {target}", document.display()));
            }
        }
        for rest in text.split("scripts/").skip(1) {
            let ends = |c: char| !(c.is_ascii_alphanumeric() || "-_./".contains(c));
            let script = rest.split(ends).next().unwrap_or_default().trim_end_matches('.');
            if !script.is_empty() && !source_directory().join("scripts").join(script).exists() {
                findings.push(format!("{}: no scripts/{script}", document.display()));
            }
        }
    }
    assert_none("a newcomer follows the documents word by word", findings);
}

/// Returns the anchors of a page's headings, as GitHub and mdBook name them.
fn anchors(text: &str) -> Vec<String> {
    let mut is_code = false;
    let headings = text.lines().filter(|line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code && line.starts_with('#')
    });
    headings
        .map(|heading| {
            let heading = heading.trim_start_matches('#').trim().to_lowercase();
            let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            kept.collect::<String>().replace(' ', "-")
        })
        .collect()
}

#[test]
fn links_to_sections_lead_to_existing_headings() {
    let mut findings = Vec::new();
    for document in sources(".md") {
        let text = read(&document);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let Some((page, anchor)) = link.split_once('#') else { continue };
            if link.contains("://") {
                continue;
            }
            let target = match page {
                "" => text.clone(),
                page => read(document.parent().unwrap_or(Path::new("")).join(page)),
            };
            if !anchors(&target).iter().any(|heading| heading == anchor) {
                findings.push(format!("{}: no heading {link}", document.display()));
            }
        }
    }
    assert_none("a link to a section shows that section", findings);
}

#[test]
fn the_guide_lists_all_of_its_pages_and_links_only_to_them() {
    let contents = read("docs/SUMMARY.md");
    let mut findings = Vec::new();
    for page in sources(".md").iter().filter(|page| page.parent() == Some(Path::new("docs"))) {
        let name = page.file_name().and_then(|name| name.to_str()).expect("names in UTF-8");
        if name != "SUMMARY.md" && !contents.contains(&format!("({name})")) {
            findings.push(format!("{name} is missing in SUMMARY.md"));
        }
        if read(page).contains("](../") {
            findings.push(format!("{name} links to a file that the book does not contain"));
        }
    }
    assert_none("the guide is complete as a book", findings);
}

#[test]
fn redirects_of_the_book_lead_from_former_addresses_to_existing_ones() {
    let exists = |address: &str| {
        let (page, anchor) = address.split_once('#').unwrap_or((address, ""));
        let page = Path::new("docs").join(page.trim_start_matches('/')).with_extension("md");
        let has_anchor = || anchors(&read(&page)).iter().any(|heading| heading == anchor);
        source_directory().join(&page).exists() && (anchor.is_empty() || has_anchor())
    };
    let book = read("docs/book.toml");
    let redirects = book.lines().filter_map(|line| line.trim_matches('"').split_once("\" = \""));
    let wrong = redirects.filter(|(from, to)| exists(from) || !exists(to));
    let findings = wrong.map(|(from, to)| format!("{from} to {to}")).collect();
    assert_none("old links to the guide keep working", findings);
}

/// The length of the list.
const KNOWN_FAILURES: usize = 92;

/// Returns whether a file contains this test, with its own attribute or in a list such as
/// `on_znoded!`.
fn has_test(text: &str, test: &str) -> bool {
    let definition = format!("fn {test}(");
    let has_attribute = text.lines().zip(text.lines().skip(1)).any(|(above, line)| {
        let is_test =
            above.trim().starts_with("#[test]") || above.trim().starts_with("#[tokio::test");
        is_test && line.contains(&definition)
    });
    let is_listed = || text.lines().any(|line| line.trim() == format!("{test},"));
    has_attribute || (text.contains(&definition) && is_listed())
}

#[test]
fn every_known_failure_has_its_tests() {
    let (mut findings, mut listed) = (Vec::new(), 0);
    for row in read("tests/REGRESSIONS.md").lines() {
        let Some(number) = row.split('|').nth(1).and_then(|cell| cell.trim().parse::<usize>().ok())
        else {
            continue;
        };
        listed += 1;
        assert_eq!(number, listed, "the list is in order");
        let names: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
        if names.is_empty() {
            findings.push(format!("item {number}: no test"));
        }
        for pair in names.chunks(2) {
            let [file, test] = pair else {
                findings.push(format!("item {number}: a file without a test"));
                continue;
            };
            let is_there = source_directory().join(file).exists() && has_test(&read(file), test);
            if !is_there {
                findings.push(format!("item {number}: {file} has no test {test}"));
            }
        }
    }
    assert_eq!(listed, KNOWN_FAILURES);
    assert_none("every known failure has a test", findings);
}
