//! Completion in bash, zsh and fish. Each script passes the command line up to the cursor, and gets
//! one candidate per line.
//!
//! Candidates are names that other clients have chosen, so they must reach the command line as
//! text. zsh and fish quote what they insert; bash does not. The scripts of `clap_complete` neither
//! quote for bash nor remove quotes from what was typed.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::sync::OnceLock;

use clap::Command;
use clap_complete::engine::complete;
use clap_complete::env::EnvCompleter;

use super::shell_line::ShellLine;

/// The command line that this process completes.
static WORDS: OnceLock<Vec<OsString>> = OnceLock::new();

/// Returns the unfinished command line that a shell wants to complete.
pub fn words_to_complete() -> Vec<OsString> {
    WORDS.get().cloned().unwrap_or_default()
}

pub(super) enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl EnvCompleter for Shell {
    fn name(&self) -> &'static str {
        match self {
            Shell::Bash => "bash",
            Shell::Zsh => "zsh",
            Shell::Fish => "fish",
        }
    }

    fn is(&self, name: &str) -> bool {
        name == self.name()
    }

    fn write_registration(
        &self,
        variable: &str,
        name: &str,
        program: &str,
        completer: &str,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let script = match self {
            Shell::Bash => include_str!("complete.bash"),
            Shell::Zsh => include_str!("complete.zsh"),
            Shell::Fish => include_str!("complete.fish"),
        };
        let script = script
            .replace("@FUNCTION@", &name.replace('-', "_"))
            .replace("@VARIABLE@", variable)
            .replace("@PROGRAM@", program)
            .replace(
                "@COMPLETER@",
                &ShellLine::parse("").continuation(completer).unwrap_or_default(),
            );
        out.write_all(script.as_bytes())
    }

    fn write_complete(
        &self,
        command: &mut Command,
        arguments: Vec<OsString>,
        directory: Option<&Path>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let argument = |index: usize| arguments.get(index).and_then(|text| text.to_str());
        let Some(line) = argument(0) else { return Ok(()) };
        let Some(kept) = line.strip_suffix(argument(1).unwrap_or_default()) else { return Ok(()) };
        let kept = ShellLine::parse(kept);
        let words = WORDS.get_or_init(|| ShellLine::parse(line).into_command());
        for candidate in complete(command, words.clone(), words.len() - 1, directory)? {
            let value = candidate.get_value().to_str();
            let Some(value) = value.filter(|value| !value.contains(char::is_control)) else {
                continue;
            };
            let help = candidate.get_help().map(ToString::to_string).unwrap_or_default();
            if let Some(line) = self.format(&kept, value, help.lines().next()) {
                writeln!(out, "{line}")?;
            }
        }
        Ok(())
    }
}

impl Shell {
    /// Formats a candidate for the script. `kept` is the part of the line that bash does not
    /// replace.
    fn format(&self, kept: &ShellLine, value: &str, help: Option<&str>) -> Option<String> {
        let help = |separator| help.map(|help| format!("{separator}{help}")).unwrap_or_default();
        match self {
            Shell::Bash => kept.continuation(value),
            Shell::Zsh => {
                let continues = if value.ends_with(['/', '=']) { '+' } else { '.' };
                let value = value.replace('\\', r"\\").replace(':', r"\:");
                Some(format!("{continues}{value}{}", help(':')))
            }
            Shell::Fish => Some(format!("{value}{}", help('\t'))),
        }
    }
}
