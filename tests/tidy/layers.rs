//! The structure that the READMEs of `server`, `mount` and `src` describe: layers, and jobs that
//! have one place.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use super::{assert_none, read, sources};

/// Returns the source files below `folder` with their code, without comments and unit tests.
fn code_below(folder: &str) -> Vec<(PathBuf, String)> {
    let is_test = |path: &Path| path.with_extension("").iter().any(|part| part == "tests");
    let files =
        sources(".rs").into_iter().filter(|path| path.starts_with(folder) && !is_test(path));
    let code = |path: &Path| {
        let text = read(path);
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        lines.filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
    };
    files.map(|path| (path.clone(), code(&path))).collect()
}

/// Returns the row of each module in the table of `folder`, counted from the top.
fn rows(folder: &str) -> HashMap<String, usize> {
    let top = folder.split('/').next().unwrap();
    let page = read(format!("{top}/README.md"));
    let start = format!("A module of `{folder}` imports only");
    let table = page.lines().skip_while(|line| !line.starts_with(&start)).skip(4);
    let cells = table.map_while(|line| line.split('|').nth(1)).enumerate();
    let modules = cells.flat_map(|(row, cell)| {
        cell.split('`').skip(1).step_by(2).map(move |module| (module.to_owned(), row))
    });
    modules.collect()
}

fn leading_name(text: &str) -> &str {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// Returns the first name of each path in `a::b` or in `{a::{b, c}, d}`.
fn first_names(paths: &str) -> Vec<&str> {
    let Some(group) = paths.strip_prefix('{') else { return vec![leading_name(paths)] };
    let mut names = vec![leading_name(group.trim_start())];
    let mut depth = 0;
    for (index, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(leading_name(group[index + 1..].trim_start())),
            _ => {}
        }
    }
    names
}

/// Returns the names that code takes from the root of its folder. `absolute` is the path of the
/// root, and the code is `depth` modules below it.
fn names_from_root<'a>(code: &'a str, absolute: &str, depth: usize) -> Vec<&'a str> {
    let relative = "super::".repeat(depth);
    let paths = code.split(absolute).skip(1).chain(code.split(&relative).skip(1));
    paths.flat_map(first_names).collect()
}

/// Returns the module from which the code of a root imports or re-exports each name.
fn origins(root: &str) -> HashMap<&str, &str> {
    let imports = root.split("use ").skip(1).filter_map(|rest| rest.split_once("::"));
    let names = imports
        .flat_map(|(module, paths)| first_names(paths).into_iter().map(move |name| (name, module)));
    names.collect()
}

/// The folders with a table of layers: each with the file and the path of its root module.
const LAYERED: [(&str, &str, &str); 9] = [
    ("mount/src", "mount/src/lib.rs", "crate::"),
    ("mount/core/src", "mount/core/src/lib.rs", "crate::"),
    ("mount/src/files", "mount/src/files.rs", "crate::files::"),
    ("mount/src/ops", "mount/src/ops.rs", "crate::ops::"),
    ("mount/src/process", "mount/src/process.rs", "crate::process::"),
    ("server/src", "server/src/lib.rs", "crate::"),
    ("src/cli", "src/cli.rs", "crate::cli::"),
    ("src/client", "src/client/lib.rs", "crate::"),
    ("src/common", "src/common/lib.rs", "crate::"),
];

#[test]
fn imports_run_one_way() {
    let mut findings = Vec::new();
    for (folder, root, absolute) in LAYERED {
        let rows = rows(folder);
        let root = read(root);
        let origins = origins(&root);
        for (path, code) in code_below(folder) {
            let relative = path.strip_prefix(folder).unwrap();
            let module = leading_name(relative.to_str().unwrap());
            if ["lib", "main", "bin", "examples"].contains(&module) {
                continue;
            }
            let Some(own) = rows.get(module) else {
                findings.push(format!("{}: in no layer", path.display()));
                continue;
            };
            for name in names_from_root(&code, absolute, relative.iter().count()) {
                let used = origins.get(name).filter(|_| !rows.contains_key(name)).unwrap_or(&name);
                if *used != module && rows.get(*used).is_some_and(|row| row <= own) {
                    findings.push(format!("{}: imports {used}", path.display()));
                }
            }
        }
    }
    assert_none("a module imports only modules in lower rows of its table in README.md", findings);
}

#[test]
fn imports_are_found_in_every_spelling() {
    let code = "use crate::{a::{b, c}, D};\nuse super::super::e::F;\nuse super::sibling;";
    assert_eq!(names_from_root(code, "crate::", 2), ["a", "D", "e"]);
    assert_eq!(origins("pub use a::{D, G};").get("D"), Some(&"a"));
}

#[test]
fn the_mutexes_of_the_mount_take_part_in_the_lock_order() {
    // The helper's pool is in another process, and the last two exist only in tests.
    let others =
        ["kernel/mutex.rs", "inotify/helper/pool.rs", "kernel/paused.rs", "tree/in_memory.rs"];
    let is_unchecked = |line: &str| {
        ["parking_lot::", "std::sync::"].iter().any(|source| line.contains(source))
            && line.contains("Mutex")
    };
    let files = code_below("mount/src").into_iter().chain(code_below("mount/core/src"));
    let files = files.filter(|(path, _)| !others.iter().any(|other| path.ends_with(other)));
    let unchecked = files.filter(|(_, code)| code.lines().any(is_unchecked));
    let findings = unchecked.map(|(path, _)| path.display().to_string());
    assert_none("use the Mutex of kernel::mutex", findings.collect());
}

#[test]
fn each_job_of_the_mount_has_one_place() {
    let jobs: [(&str, &[&str]); 3] = [
        ("\"/proc", &["caller"]),
        ("ConnectionLoss", &["tree/change", "tree/once", "tree/in_memory", "failure"]),
        ("policy::decide", &["files"]),
    ];
    let mut findings = Vec::new();
    for (path, code) in code_below("mount/src") {
        let module = path.strip_prefix("mount/src").unwrap().with_extension("");
        for (word, places) in jobs {
            if code.contains(word) && !places.iter().any(|place| module.starts_with(place)) {
                findings.push(format!("{}: {word} belongs in {}", path.display(), places[0]));
            }
        }
    }
    assert_none("one place reads /proc, resolves lost replies, and decides on commits", findings);
}

#[test]
fn only_the_rights_of_a_client_look_at_its_role() {
    // These build a client's identities from its credentials, and list them in the file `clients`.
    let others = ["core/src/rights", "core/src/authentication", "core/src/scheme", "src/net/login"];
    let others = [&others[..], &["core/src/txn", "src/shared/clients"]].concat();
    let words = ["is_superuser()", "Identity::is_superuser", "SERVICE_SCHEME", "Role::Service"];
    let mut findings = Vec::new();
    for (path, code) in code_below("server/src").into_iter().chain(code_below("server/core/src")) {
        let module = path.strip_prefix("server").unwrap().with_extension("");
        if !others.iter().any(|other| module.starts_with(other)) {
            let found = words.iter().filter(|word| code.contains(**word));
            findings.extend(found.map(|word| format!("{}: {word}", path.display())));
        }
    }
    assert_none("ask a question of `Rights` in server/core/src/rights.rs", findings);
}
