//! Fits text to the terminal. What goes into a pipe or a file is never changed.

use std::io;

use unicode_width::UnicodeWidthStr;

/// Returns the number of columns if standard output is a terminal that knows them.
pub fn width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    (size.ws_col > 0).then_some(size.ws_col.into())
}

/// Breaks a text at spaces into lines of at most `width` columns. A longer word stays whole.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_string()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_filled_and_no_word_is_broken() {
        assert_eq!(wrap("a bb ccc /a/long/path d", 6), ["a bb", "ccc", "/a/long/path", "d"]);
        assert_eq!(wrap("設定 設定", 6), ["設定", "設定"]);
        assert_eq!(wrap("", 6), [""]);
    }
}
