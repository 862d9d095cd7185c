//! Fits the hand-made parts of a help text, which are written for 100 columns, to a narrower
//! terminal. clap would wrap each line alone, and so mix the explanations with the commands.

use crate::program::terminal::wrap;

/// Explanations that start in a later column go below their commands.
const HANGING_INDENT_MAX: usize = 30;
const EXPLANATION_INDENT: usize = 6;

/// An indented line, with the deeper ones that continue its explanation.
struct Item {
    /// A command or a term, with its indentation.
    head: String,
    explanation: Vec<String>,
    /// The column of the explanation.
    column: usize,
}

pub(super) fn reflow(text: &str, width: usize) -> String {
    let lines: Vec<&str> = text.split('\n').collect();
    let mut fitted = Vec::new();
    for block in lines.chunk_by(|line, next| line.starts_with(' ') == next.starts_with(' ')) {
        if block.iter().all(|line| line.chars().count() <= width) {
            fitted.extend(block.iter().map(ToString::to_string));
        } else if block[0].starts_with(' ') {
            fitted.extend(items(block).iter().flat_map(|item| item.lines(width)));
        } else {
            fitted.extend(prose(block, width));
        }
    }
    fitted.join("\n")
}

/// Wraps the lines that are too long, together with the rest of their sentences.
fn prose(block: &[&str], width: usize) -> Vec<String> {
    let mut sentences: Vec<String> = Vec::new();
    for line in block {
        let is_open =
            |last: &&mut String| last.chars().count() > width && !last.ends_with(['.', ':']);
        match sentences.last_mut().filter(is_open) {
            Some(last) if !line.is_empty() => *last = format!("{last} {line}"),
            _ => sentences.push(line.to_string()),
        }
    }
    sentences.iter().flat_map(|sentence| wrap(sentence, width)).collect()
}

fn items(block: &[&str]) -> Vec<Item> {
    let mut items: Vec<Item> = Vec::new();
    for line in block {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if let Some(last) = items.last_mut()
            && indent >= EXPLANATION_INDENT
        {
            if last.explanation.is_empty() {
                last.column = indent;
            }
            last.explanation.push(text.to_string());
            continue;
        }

        let (head, explanation) = text.split_once("  ").unwrap_or((text, ""));
        let explanation = explanation.trim_start();
        items.push(Item {
            head: line[..indent + head.len()].to_string(),
            explanation: Vec::from_iter((!explanation.is_empty()).then(|| explanation.to_string())),
            column: line.chars().count() - explanation.chars().count(),
        });
    }
    items
}

impl Item {
    fn lines(&self, width: usize) -> Vec<String> {
        let hangs = self.column <= HANGING_INDENT_MAX;
        let column = if hangs { self.column } else { EXPLANATION_INDENT };
        let explanation = self.explanation.iter().map(String::as_str).collect::<Vec<_>>();
        let mut explanation = prose(&explanation, width.saturating_sub(column)).into_iter();

        let mut lines = continued(&self.head, width);
        if hangs
            && let [head] = &mut lines[..]
            && head.chars().count() < column
            && let Some(first) = explanation.next()
        {
            *head = format!("{head:column$}{first}");
        }
        lines.extend(explanation.map(|line| format!("{:column$}{line}", "")));
        lines
    }
}

/// Breaks a long command with backslashes, outside its quotes, so that it can still be pasted.
fn continued(command: &str, width: usize) -> Vec<String> {
    let mut quote = None;
    let mut last_space = None;
    let indent = command.len() - command.trim_start().len();
    for (column, (index, character)) in command.char_indices().enumerate() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, ' ') if index > indent && column + 2 <= width => last_space = Some(index),
            _ => {}
        }
    }
    match last_space {
        Some(index) if command.chars().count() > width => {
            let mut lines = vec![format!("{} \\", &command[..index])];
            lines.extend(continued(&format!("    {}", &command[index + 1..]), width));
            lines
        }
        _ => vec![command.to_string()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELP: &str = "\
Examples:
  znode lock -n /locks/nightly job    exit if it is running
  znode watch /app/config | while read -r line; do echo \"a $line\"; done

Columns:
  KIND   one of the kinds of locks that this command knows, which
         are four
  SINCE  a time

Exit status: 0 if the lock was taken; 1 if it was not, or on
failure.";

    #[test]
    fn explanations_never_run_into_commands() {
        let expected = "\
Examples:
  znode lock -n /locks/nightly job
      exit if it is running
  znode watch /app/config | while read \\
    -r line; do echo \"a $line\"; done

Columns:
  KIND   one of the kinds of locks that
         this command knows, which are
         four
  SINCE  a time

Exit status: 0 if the lock was taken; 1
if it was not, or on failure.";
        assert_eq!(reflow(HELP, 40), expected);
    }

    #[test]
    fn a_text_that_fits_stays_and_any_width_keeps_all_words() {
        assert_eq!(reflow(HELP, 80), HELP);
        let words =
            |text: &str| text.replace('\\', " ").split_whitespace().collect::<Vec<_>>().join(" ");
        for width in 0..80 {
            assert_eq!(words(&reflow(HELP, width)), words(HELP), "{width}");
        }
    }
}
