//! The syntax of JAAS login configurations, as Java's `sun.security.provider.ConfigFile` reads it:
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_alice="secret";
//! };
//! ```
//!
//! No I/O. Errors contain no values, since these are passwords.

use std::iter::Peekable;
use std::str::Chars;

use znodefs_client::text_file;

/// A named list of login modules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Section {
    pub name: String,
    pub modules: Vec<LoginModule>,
}

/// A login module with its options.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct LoginModule {
    /// The name of the Java class.
    pub class: String,
    pub options: Vec<(String, String)>,
}

impl std::fmt::Debug for LoginModule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} with {} options", self.class, self.options.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    Quoted(String),
    Symbol(char),
}

struct Parser<'t> {
    text: Peekable<Chars<'t>>,
    line: usize,
    /// The next token and its line; `None` at the end of the text.
    next: Option<(Token, usize)>,
}

/// Parses all sections. The error begins with the line.
pub(super) fn parse(text: &str) -> Result<Vec<Section>, String> {
    let mut parser = Parser { text: text.chars().peekable(), line: 1, next: None };
    parser.advance()?;
    let mut sections: Vec<Section> = Vec::new();
    while parser.next.is_some() {
        let line = parser.line;
        let name = parser.text("the name of a section")?;
        if sections.iter().any(|section| section.name == name) {
            return Err(format!("line {line}: duplicate section '{name}'"));
        }
        parser.symbol('{')?;
        let mut modules = Vec::new();
        while !parser.is_at('}') {
            modules.push(parser.module()?);
        }
        parser.symbol('}')?;
        parser.symbol(';')?;
        sections.push(Section { name, modules });
    }
    Ok(sections)
}

impl Parser<'_> {
    fn module(&mut self) -> Result<LoginModule, String> {
        let class = self.text("the class of a login module")?;
        let line = self.next.as_ref().map_or(self.line, |(_, line)| *line);
        let flag = self.text("a control flag")?;
        let flags = ["required", "requisite", "sufficient", "optional"];
        if !flags.iter().any(|known| known.eq_ignore_ascii_case(&flag)) {
            return Err(format!("line {line}: expected a control flag such as required"));
        }
        let mut options = Vec::new();
        while !self.is_at(';') {
            let key = self.text("an option or ';'")?;
            self.symbol('=')?;
            let value = self.text("a value")?;
            options.push((key, value));
        }
        self.symbol(';')?;
        Ok(LoginModule { class, options })
    }

    fn is_at(&self, symbol: char) -> bool {
        matches!(&self.next, Some((Token::Symbol(next), _)) if *next == symbol)
    }

    fn symbol(&mut self, symbol: char) -> Result<(), String> {
        if self.is_at(symbol) { self.advance() } else { Err(self.expected(&format!("'{symbol}'"))) }
    }

    fn text(&mut self, what: &str) -> Result<String, String> {
        match self.next.take() {
            Some((Token::Word(text) | Token::Quoted(text), _)) => {
                self.advance()?;
                Ok(text)
            }
            other => {
                self.next = other;
                Err(self.expected(what))
            }
        }
    }

    fn expected(&self, what: &str) -> String {
        match &self.next {
            None => format!("line {}: expected {what}, found the end of the file", self.line),
            Some((Token::Word(_) | Token::Quoted(_), line)) => {
                format!("line {line}: expected {what}, found text")
            }
            Some((Token::Symbol(symbol), line)) => {
                format!("line {line}: expected {what}, found '{symbol}'")
            }
        }
    }

    fn take(&mut self) -> Option<char> {
        let next = self.text.next();
        self.line += usize::from(next == Some('\n'));
        next
    }

    fn advance(&mut self) -> Result<(), String> {
        loop {
            let line = self.line;
            let token = match self.take() {
                None => {
                    self.next = None;
                    return Ok(());
                }
                Some(c) if c <= ' ' => continue,
                Some('/') => {
                    self.skip_comment()?;
                    continue;
                }
                Some('"') => Token::Quoted(self.quoted()?),
                Some(c) if is_word(c) => {
                    let mut word = String::from(c);
                    while let Some(c) = self.text.next_if(|c| is_word(*c)) {
                        word.push(c);
                    }
                    Token::Word(word)
                }
                Some(c) => Token::Symbol(c),
            };
            let checked = match &token {
                Token::Word(text) | Token::Quoted(text) => text_file::check(text),
                Token::Symbol(symbol) => text_file::check(&symbol.to_string()),
            };
            checked.map_err(|error| format!("line {line}: {error}"))?;
            self.next = Some((token, line));
            return Ok(());
        }
    }

    fn skip_comment(&mut self) -> Result<(), String> {
        let begin = self.line;
        match self.text.peek() {
            Some('*') => {
                let mut last = ' ';
                self.take();
                loop {
                    match self.take() {
                        None => return Err(format!("line {begin}: unterminated comment")),
                        Some('/') if last == '*' => return Ok(()),
                        Some(c) => last = c,
                    }
                }
            }
            // Java takes a single slash for a comment as well, which hides the rest of the line.
            Some('/') => {
                while self.text.next_if(|c| *c != '\n').is_some() {}
                Ok(())
            }
            _ => Err(format!("line {begin}: unexpected '/': put the value in quotes")),
        }
    }

    /// Reads the rest of a quoted text, with the escapes of Java.
    fn quoted(&mut self) -> Result<String, String> {
        let line = self.line;
        let mut text = String::new();
        loop {
            match self.take() {
                Some('"') => return Ok(text),
                None | Some('\n') => return Err(format!("line {line}: missing closing quote")),
                Some('\\') => {
                    let escaped = match self.take() {
                        Some('n') => '\n',
                        Some('r') => '\r',
                        Some('t') => '\t',
                        Some('a') => '\x07',
                        Some('b') => '\x08',
                        Some('f') => '\x0c',
                        Some('v') => '\x0b',
                        Some(c @ '0'..='7') => self.octal(c),
                        Some(other) => other,
                        None => continue,
                    };
                    text.push(escaped);
                }
                Some(other) => text.push(other),
            }
        }
    }

    /// Reads the rest of an octal escape: up to three digits, or two if the first is above 3.
    fn octal(&mut self, first: char) -> char {
        let mut value = first.to_digit(8).unwrap_or_default();
        for _ in 0..if first <= '3' { 2 } else { 1 } {
            let Some(digit) = self.text.next_if(|c| c.is_digit(8)) else { break };
            value = value * 8 + digit.to_digit(8).unwrap_or_default();
        }
        char::from_u32(value).unwrap_or_default()
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c >= '\u{a0}' || matches!(c, '$' | '_' | '-' | '*' | '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_bytes_are_an_error_only_outside_comments() {
        let read = |bytes: &[u8]| parse(&text_file::decode(bytes));
        assert!(read(b"/* \xfc */ S { M required a=\"b\"; }; // \xfc").is_ok());
        for bytes in [&b"S {\nM required a=\"\xfc\"; };"[..], b"S {\nM required a=b\xfc; };"] {
            assert_eq!(read(bytes).unwrap_err(), format!("line 2: {}", text_file::Undecodable));
        }
    }

    #[test]
    fn sections_modules_and_comments_are_read() {
        let text = "// users\nServer {\n  a.b.DigestLoginModule required\n  user_super=\"admin\"\n  \
                    user_bob=b0b /* quoted\n or not */\n  ;\n};\n\n\
                    Client { a.B OPTIONAL username=\"x\\\"\\\\\\101\"; c.D sufficient; };";
        let sections = parse(text).unwrap();
        let names: Vec<_> = sections.iter().map(|section| section.name.as_str()).collect();
        assert_eq!(names, ["Server", "Client"]);
        let pair = |key: &str, value: &str| (key.to_string(), value.to_string());
        assert_eq!(sections[0].modules[0].class, "a.b.DigestLoginModule");
        let users = [pair("user_super", "admin"), pair("user_bob", "b0b")];
        assert_eq!(sections[0].modules[0].options, users);
        assert_eq!(sections[1].modules[0].options, [pair("username", "x\"\\A")]);
        assert_eq!(sections[1].modules[1].class, "c.D");
    }

    #[test]
    fn errors_name_the_line_and_no_secret() {
        for (text, expected) in [
            (
                "Server {\n A required\n user_a=\"secret\"\n}",
                "line 4: expected an option or ';', found '}'",
            ),
            ("Server {\n A required user_a \"secret\";\n};", "line 2: expected '=', found text"),
            ("Server {\n A secret;\n};", "line 2: expected a control flag such as required"),
            ("Server {\n A required user_a=\"secret;\n};", "line 2: missing closing quote"),
            ("Server {\n A required;\n}", "line 3: expected ';', found the end of the file"),
            ("Server {};\nServer {};", "line 2: duplicate section 'Server'"),
            (
                "Server { A required a=/secret; };",
                "line 1: unexpected '/': put the value in quotes",
            ),
            ("/* secret", "line 1: unterminated comment"),
            ("# secret", "line 1: expected the name of a section, found '#'"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("secret"), "{error}");
        }
    }
}
