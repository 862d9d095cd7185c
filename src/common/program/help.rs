//! Makes `-h` fit a screen, and any help the width of the terminal. `--help`, the manual pages and
//! completion use the whole definition.

mod reflow;

use std::ffi::OsStr;

use clap::Command;

use super::terminal;

/// clap wraps at this width also on a wider terminal.
const WIDTH_MAX: usize = 100;

/// The number of examples in `-h`.
const EXAMPLES_MAX: usize = 3;

/// Returns whether a command line may ask for the short help.
pub fn is_short(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> bool {
    arguments.into_iter().any(|argument| argument.as_ref() == "-h")
}

/// Returns the definition with which to parse `arguments`. Only its help depends on them.
pub fn fitted(command: Command, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    fit_width(if is_short(arguments) { shorten(command) } else { command })
}

/// Reflows the text after the options, if standard output is a terminal.
fn fit_width(command: Command) -> Command {
    let Some(text) = command.get_after_help().map(ToString::to_string) else {
        return command.mut_subcommands(fit_width);
    };
    command.after_help(fit_text(&text)).mut_subcommands(fit_width)
}

/// Reflows a part of a help text, if standard output is a terminal.
pub fn fit_text(text: &str) -> String {
    match terminal::width() {
        Some(width) => reflow::reflow(text, width.min(WIDTH_MAX)),
        None => text.to_string(),
    }
}

/// Returns the subcommand of which `word` is a misspelling.
pub fn similar_subcommand<'a>(command: &'a Command, word: &str) -> Option<&'a str> {
    let mut names = command.get_subcommands().map(Command::get_name);
    names.find(|name| (1..=2).contains(&strsim::osa_distance(&word.to_lowercase(), name)))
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
