//! Splits an unfinished command line into words, and quotes text that continues it. Expands
//! nothing. No I/O.

use std::ffi::OsString;

/// A command line up to the cursor, without quotes and backslashes.
pub(super) struct ShellLine {
    finished: Vec<String>,
    /// The word at the cursor; may be empty.
    current: String,
    /// The quote that is open at the cursor.
    quote: Option<char>,
}

impl ShellLine {
    pub(super) fn parse(line: &str) -> ShellLine {
        let mut finished = Vec::new();
        let mut current = None::<String>;
        let mut quote = None;
        let mut characters = line.chars().peekable();
        while let Some(character) = characters.next() {
            if quote.is_none() && character.is_ascii_whitespace() {
                finished.extend(current.take());
                continue;
            }
            if quote != Some('\'') && character == '\\' && characters.next_if_eq(&'\n').is_some() {
                continue;
            }
            let word = current.get_or_insert_default();
            match (quote, character) {
                (None, '\'' | '"') => quote = Some(character),
                (Some(open), _) if open == character => quote = None,
                (None, '\\') => word.extend(characters.next()),
                (Some('"'), '\\') => {
                    word.push(characters.next_if(|next| "\"$\\`".contains(*next)).unwrap_or('\\'));
                }
                _ => word.push(character),
            }
        }
        ShellLine { finished, current: current.unwrap_or_default(), quote }
    }

    /// Returns the words from the program's name to the cursor; at least one.
    pub(super) fn into_command(self) -> Vec<OsString> {
        let words = self.finished.into_iter().skip_while(|word| word.contains('='));
        words.chain([self.current]).map(OsString::from).collect()
    }

    /// Returns what to type so that the word at the cursor becomes `word`; `None` if that needs
    /// another beginning, or other quotes than the open ones.
    pub(super) fn continuation(&self, word: &str) -> Option<String> {
        let rest = word.strip_prefix(&self.current)?;
        // The home directory in the path of a local file.
        let is_home = self.current.is_empty() && rest.starts_with("~/");
        let mut typed = String::new();
        for (index, character) in rest.char_indices() {
            let is_special = match (self.quote, character) {
                (Some('\''), '\'') | (Some('"'), '!') => return None,
                (Some('"'), _) => "\"$\\`".contains(character),
                (Some(_), _) => false,
                (None, '~') => !(is_home && index == 0),
                (None, _) => character.is_ascii() && !is_plain(character),
            };
            typed.extend(is_special.then_some('\\'));
            typed.push(character);
        }
        Some(typed)
    }
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "/-_.:,@+=".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_removed_and_nothing_is_expanded() {
        for (line, words) in [
            ("", &[""][..]),
            ("znode get ", &["znode", "get", ""]),
            (
                "A=b znode -s a:1,b:2 --x='' '' /a\\ b",
                &["znode", "-s", "a:1,b:2", "--x=", "", "/a b"],
            ),
            (r#"z "$(a \"\b" '/c \"#, &["z", r#"$(a "\b"#, r"/c \"]),
            ("z \\\n /a\\", &["z", "/a"]),
        ] {
            assert_eq!(ShellLine::parse(line).into_command(), words, "{line}");
        }
    }

    #[test]
    fn a_continuation_is_quoted_for_its_place() {
        for (line, word, typed) in [
            ("z ", "/x$(a b);é", Some(r"/x\$\(a\ b\)\;é")),
            ("z /a:", "/a:b*", Some(r"b\*")),
            ("z '", "/$x y", Some("/$x y")),
            ("z \"", "/$x `y`", Some(r"/\$x \`y\`")),
            ("z ", "~/a~", Some(r"~/a\~")),
            ("z '", "/it's", None),
            ("z \"", "/!!", None),
            ("z /a:", "/b", None),
        ] {
            assert_eq!(ShellLine::parse(line).continuation(word).as_deref(), typed, "{line}");
        }
    }
}
