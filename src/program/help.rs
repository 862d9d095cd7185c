//! Makes `-h` fit a screen. `--help`, the manual pages and completion use the whole definition.

use std::ffi::OsStr;

use clap::Command;

/// The number of examples in `-h`.
const EXAMPLES_MAX: usize = 3;

/// Returns whether a command line may ask for the short help.
pub fn is_short(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> bool {
    arguments.into_iter().any(|argument| argument.as_ref() == "-h")
}

/// Returns the definition with which to parse `arguments`. Only its help depends on them.
pub fn fitted(command: Command, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    if is_short(arguments) { shorten(command) } else { command }
}

/// Hides the options of the connection, and all that follows the options but the first examples.
fn shorten(command: Command) -> Command {
    let examples =
        first_examples(&command.get_after_help().cloned().unwrap_or_default().to_string());
    command
        .after_help(examples + "--help shows all options and details.")
        .mut_args(|option| match option.get_help_heading() {
            Some("Connection") => option.hide(true),
            _ => option,
        })
        .mut_subcommands(shorten)
}

fn first_examples(text: &str) -> String {
    let Some((_, examples)) = text.split_once("Examples:\n") else { return String::new() };
    let mut count = 0;
    let lines = examples.lines().take_while(|line| {
        // Deeper indentation continues an example.
        count += usize::from(!line.starts_with("   "));
        !line.is_empty() && count <= EXAMPLES_MAX
    });
    format!("Examples:\n{}\n\n", lines.collect::<Vec<_>>().join("\n"))
}
