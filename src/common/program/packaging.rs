//! Shell completion and manual pages, generated from the definition of a command line, so that
//! packages cannot ship outdated ones. A shell asks the program itself for completions, through
//! the script that `--generate complete-SHELL` prints. The folder has these scripts and their
//! counterpart in the program.

mod completion;
mod shell_line;

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::Command;
use clap_complete::env::{CompleteEnv, EnvCompleter, Shells};
use clap_mangen::Man;

use super::output::print_result;
use completion::Shell;

pub use completion::words_to_complete;

/// The environment variable with which a completion script calls the program.
const COMPLETE: &str = "COMPLETE";

const SHELLS: [&dyn EnvCompleter; 3] = [&Shell::Bash, &Shell::Zsh, &Shell::Fish];

/// The parts of a manual page that the command line does not define.
#[derive(Clone, Copy, Debug)]
pub struct Manual {
    /// Section of the manual: 1 for commands, 8 for system administration.
    pub section: &'static str,
    /// Further sections, in the format man(7).
    pub text: &'static str,
}

/// Answers a completion script, or `--generate KIND` as the only arguments. Returns `None` if the
/// program was called for another purpose. Must be called before the first thread starts.
pub fn answer(command: impl Fn() -> Command, manual: Manual) -> Option<ExitCode> {
    CompleteEnv::with_factory(&command).var(COMPLETE).shells(Shells(&SHELLS)).complete();
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let [option, kind] = arguments.as_slice() else { return None };
    if option != "--generate" {
        return None;
    }
    let command = command();
    let name = command.get_name().to_string();
    let failed = |reason: &dyn Display, code: u8| {
        super::log::message(format_args!("{name}: {reason}"));
        ExitCode::from(code)
    };
    Some(match generate(command, manual, kind) {
        Ok(Some(text)) => print_result(&name, text),
        Ok(None) => failed(
            &"invalid value for --generate: expected man, complete-bash, complete-zsh or complete-fish",
            2,
        ),
        Err(error) => failed(&error, 1),
    })
}

/// Returns the manual page or a completion script; `None` for an unknown `kind`.
fn generate(command: Command, manual: Manual, kind: &OsStr) -> io::Result<Option<String>> {
    let mut text = Vec::new();
    let shell = |shell: &&&dyn EnvCompleter| kind == format!("complete-{}", shell.name()).as_str();
    if kind == "man" {
        write_manual(command, manual, &mut text)?;
    } else if let Some(shell) = SHELLS.iter().find(shell) {
        let name = command.get_name();
        shell.write_registration(COMPLETE, name, name, name, &mut text)?;
    } else {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&text).into_owned()))
}

fn write_manual(command: Command, manual: Manual, out: &mut Vec<u8>) -> io::Result<()> {
    let page = Man::new(command.clone()).section(manual.section).source("znodefs");
    page.render_title(out)?;
    page.render_name_section(out)?;
    writeln!(out, ".SH SYNOPSIS")?;
    write_usage(&command, out)?;
    page.render_description_section(out)?;
    page.render_options_section(out)?;
    if command.has_subcommands() {
        writeln!(out, ".SH COMMANDS")?;
        write_commands(&command, command.get_name(), out)?;
    }
    out.write_all(manual.text.as_bytes())
}

/// Writes a subsection for each command, with the options of its own.
fn write_commands(command: &Command, name: &str, out: &mut Vec<u8>) -> io::Result<()> {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        let full_name = format!("{name} {}", inner.get_name());
        // Without arguments of its own, it only groups other commands.
        if inner.has_subcommands() && inner.get_positionals().next().is_none() {
            write_commands(inner, &full_name, out)?;
            continue;
        }
        writeln!(out, ".SS {}", escape(&full_name))?;
        write_usage(&inner.clone().bin_name(&full_name), out)?;
        let mut parts = b".PP\n".to_vec();
        let page = Man::new(inner.clone().disable_help_flag(true));
        page.render_description_section(&mut parts)?;
        page.render_options_section(&mut parts)?;
        // The headings are those of a page of its own.
        let text = String::from_utf8_lossy(&parts);
        for line in text.lines().filter(|line| !line.starts_with(".SH ")) {
            writeln!(out, "{line}")?;
        }
        if let Some(text) = inner.get_after_help() {
            writeln!(out, ".PP\n.EX")?;
            for line in text.to_string().lines() {
                writeln!(out, "{}", escape(line))?;
            }
            writeln!(out, ".EE")?;
        }
        write_commands(inner, &full_name, out)?;
    }
    Ok(())
}

/// Writes the usage as `--help` prints it.
fn write_usage(command: &Command, out: &mut Vec<u8>) -> io::Result<()> {
    let usage = command.clone().render_usage().to_string();
    for line in usage.trim_start_matches("Usage:").lines() {
        writeln!(out, "{}\n.br", escape(line.trim()))?;
    }
    Ok(())
}

/// Escapes a line of text for man(7).
fn escape(line: &str) -> String {
    let text = line.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_begin_with_a_dot_are_text_in_the_manual() {
        assert_eq!(escape("./x -a \\n"), "\\&./x \\-a \\en");
    }
}
