//! The reference pages of the command line are generated from the programs' own help.

use std::fmt::Write;
use std::path::Path;
use std::process::Command;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::{Shell, binary};

const PROGRAMS: [&str; 3] = ["znode", "znode-mount", "znoded"];

/// Returns the help of a command, as a terminal of 100 columns shows it.
fn help(program: &str, command: &[&str]) -> String {
    let mut help = Command::new(binary(program));
    Shell::new(Path::new("/")).run(help.args(command).arg("--help")).ok()
}

/// The names under the headings that begin with `Commands`.
pub(crate) fn commands(help: &str) -> impl Iterator<Item = &str> {
    let listed = help.split("\n\n").filter(|it| lists_commands(it)).flat_map(str::lines);
    let named = listed.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    named.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help")
}

fn lists_commands(paragraph: &str) -> bool {
    paragraph.starts_with("Commands:") || paragraph.starts_with("Commands for ")
}

/// Options that the head of the page describes for all commands.
const SHARED: [&str; 4] = ["-v, --verbose", "-h, --help", "-V, --version", "--log-dir"];

const HEAD: &str = "\
# Command line

This page is generated from `--help`, which has more examples, as do `znode(1)`, `znoded(8)` and `znode-mount(8)`.

- Every program has `--help`, `--version` and `-v`, which increases the log's verbosity. `RUST_LOG` overrides `-v`.
- The connection options of `znode` apply to its commands and to `znoded restore`.
- The other commands of `znoded` take `--log-dir DIR`, the `dataLogDir` of the files that they read.
";

/// Removes the [`SHARED`] options and, from the help of a command, those of the connection.
fn without_shared_options(help: &str, is_program: bool) -> String {
    let mut is_connection = false;
    let mut is_shared = false;
    let kept = help.lines().filter(|line| {
        if !line.is_empty() && !line.starts_with(' ') {
            is_connection = !is_program && *line == "Connection:";
        }
        // The description of an option may follow on lines with this indentation.
        if !line.is_empty() && !line.starts_with("          ") {
            is_shared = SHARED.iter().any(|option| line.trim_start().starts_with(option));
        }
        !is_connection && (!is_shared || line.is_empty())
    });
    kept.collect::<Vec<_>>().join("\n")
}

/// Removes what the page says elsewhere: the summaries of commands, which have their own sections,
/// and all examples but the first, since the others mostly repeat the options.
fn without_repetitions(help: &str) -> String {
    let mut kept = Vec::new();
    let mut is_example = false;
    for paragraph in help.split("\n\n").map(|it| it.trim_matches('\n')) {
        is_example &= paragraph.starts_with(' ');
        if let Some(examples) = paragraph.strip_prefix("Examples:\n") {
            is_example = true;
            kept.extend(examples.lines().next().map(|first| format!("Example:\n{first}")));
        } else if !is_example && !matches!(paragraph, "" | "Options:") && !lists_commands(paragraph)
        {
            kept.push(paragraph.to_string());
        }
    }
    kept.join("\n\n")
}

fn add_command(page: &mut String, program: &str, command: &[&str]) {
    let help = help(program, command);
    let name = [&[program], command].concat().join(" ");
    let own = without_repetitions(&without_shared_options(&help, command.is_empty()));
    // Writing to a string cannot fail.
    let _ = write!(page, "\n## {name}\n\n```text\n{}\n```\n", own.trim_end());
    let anchor = name.replace(' ', "-");
    let links: Vec<_> = commands(&help).map(|it| format!("[{it}](#{anchor}-{it})")).collect();
    if !links.is_empty() {
        let _ = write!(page, "\nCommands:\n{}.\n", links.join(",\n"));
    }
    for inner in commands(&help) {
        add_command(page, program, &[command, &[inner]].concat());
    }
}

#[test]
fn the_reference_of_the_command_line_is_the_help_of_the_programs() {
    let mut page = HEAD.to_string();
    for program in PROGRAMS {
        add_command(&mut page, program, &[]);
    }
    let file = source_directory().join("docs/commands.md");
    if std::env::var_os("ZNODEFS_UPDATE").is_some() {
        std::fs::write(&file, &page).expect("docs/commands.md is writable");
    }
    let written = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        written == page,
        "docs/commands.md is outdated: ZNODEFS_UPDATE=1 scripts/test reference_of_the_command_line"
    );
}

#[test]
fn manual_pages_describe_every_command() {
    for program in PROGRAMS {
        let program_path = binary(program).display().to_string();
        let page = Shell::new(Path::new("/")).sh(&format!("{program_path} --generate man")).ok();
        let text = page.replace("\\-", "-");
        for command in commands(&help(program, &[])) {
            assert!(text.contains(&format!("{program} {command}")), "{program} {command}:\n{page}");
        }
        if program == "znode" {
            assert!(text.contains("\nznode set [OPTIONS] <PATH> <DATA|"), "{page}");
            assert!(text.contains("\nznode acl set "), "{page}");
        }
        // A dot in the wrong place makes a macro of a line of text.
        let check = format!("{program_path} --generate man | groff -Kutf8 -man -Tutf8 -ww -z");
        assert_eq!(Shell::new(Path::new("/")).sh(&check).output(), "", "{program}");
    }
}
