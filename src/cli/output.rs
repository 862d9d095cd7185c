//! Formats output for users and programs, and escapes text from servers and other clients for the
//! terminal.

mod table;

use std::fmt::{Display, Write};
use std::io::{self, IsTerminal, Write as _};
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout};
use serde::{Serialize, Serializer};
use serde_json::Value;
use znodefs_client::escape::{self, Escaper};
use znodefs_common::program::terminal;
use znodefs_common::timestamp::format_time;
use znodefs_wire::Stat;

/// Quotes a path for a shell if necessary.
pub fn shell_word(path: &str) -> String {
    let plain = |letter: char| letter.is_alphanumeric() || "/-_.:,@%+=".contains(letter);
    if path.chars().all(plain) { path.into() } else { format!("'{}'", path.replace('\'', "'\\''")) }
}

/// Formats the columns of `znode ls -l`, except the name.
pub fn format_columns(stat: &Stat) -> String {
    let kind = if stat.ephemeral_owner.0 != 0 { 'e' } else { '-' };
    let time = format_time(stat.mtime);
    let Stat { version, data_length, num_children, .. } = stat;
    format!("{kind} {version:>6} {data_length:>8} {num_children:>6} {time}")
}

/// Formats a stat as lines `name = value`, with the names of ZooKeeper.
pub fn format_stat(stat: &Stat) -> String {
    let mut text = String::new();
    for (name, value) in fields(stat) {
        let value = match name {
            "ctime" | "mtime" => format_time(value),
            "czxid" | "mzxid" | "pzxid" | "ephemeralOwner" => format!("0x{value:x}"),
            _ => value.to_string(),
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name} = {value}");
    }
    text
}

/// Formats a stat as one line of JSON. Times are milliseconds since 1970. Zxids and the session ID
/// are hexadecimal strings, since many JSON parsers round 64-bit integers.
pub fn format_stat_json(path: &str, data: Option<&str>, stat: &Stat) -> String {
    let mut object = vec![("path", Value::from(path))];
    object.extend(data.map(|data| ("data", data.into())));
    object.extend(json_fields(stat));
    format_json(&OrderedObject(object))
}

/// Returns the members of a stat in [`format_stat_json`].
pub fn json_fields(stat: &Stat) -> [(&'static str, Value); 11] {
    fields(stat).map(|(name, value)| match name {
        "czxid" | "mzxid" | "pzxid" | "ephemeralOwner" => (name, format!("0x{value:x}").into()),
        _ => (name, value.into()),
    })
}

/// A JSON object whose members keep their order.
struct OrderedObject(Vec<(&'static str, Value)>);

impl Serialize for OrderedObject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

fn fields(stat: &Stat) -> [(&'static str, i64); 11] {
    [
        ("czxid", stat.czxid.0),
        ("ctime", stat.ctime),
        ("mzxid", stat.mzxid.0),
        ("mtime", stat.mtime),
        ("pzxid", stat.pzxid.0),
        ("cversion", stat.cversion.into()),
        ("version", stat.version.into()),
        ("aversion", stat.aversion.into()),
        ("ephemeralOwner", stat.ephemeral_owner.0),
        ("dataLength", stat.data_length.into()),
        ("numChildren", stat.num_children.into()),
    ]
}

/// Writes one line with control characters escaped, except tabs. All text output must use this or
/// [`print_lines`], since names, ACLs and messages come from servers and other clients.
pub fn print_line(out: &mut impl io::Write, text: impl Display) -> io::Result<()> {
    writeln!(out, "{}", printable(&text.to_string()))
}

/// Writes each line of `text` with [`print_line`].
pub fn print_lines(out: &mut impl io::Write, text: &str) -> io::Result<()> {
    text.lines().try_for_each(|line| print_line(out, line))
}

/// Writes a znode's data: unchanged, or as escaped text if standard output is a terminal.
pub fn print_data(data: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if out.is_terminal() {
        let text = String::from_utf8_lossy(data);
        let lines = text.split_inclusive('\n').map(|line| match line.strip_suffix('\n') {
            Some(line) => printable(line) + "\n",
            None => printable(line),
        });
        out.write_all(lines.collect::<String>().as_bytes())?;
    } else {
        out.write_all(data)?;
    }
    out.flush()
}

/// Escapes control characters except tabs, so that the text cannot forge lines or control the
/// terminal.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (index, part) in text.split('\t').enumerate() {
        if index > 0 {
            escaped.push('\t');
        }
        // Writing to a string cannot fail.
        let _ = Escaper::new(&mut escaped, usize::MAX).write_str(part);
    }
    escaped
}

/// Writes rows as columns that are as wide as their longest cell, and fits them to a terminal.
pub fn print_table<const N: usize>(
    out: &mut impl io::Write,
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> io::Result<()> {
    let rows = rows.map(|row| row.map(|cell| printable(&cell)));
    let rows: Vec<_> = std::iter::once(headings.map(String::from)).chain(rows).collect();
    for line in table::lines(&rows, terminal::width()) {
        writeln!(out, "{line}")?;
    }
    Ok(())
}

/// Counts znodes on standard error if that is a terminal, and erases the line at the end.
pub struct Progress {
    verb: &'static str,
    count: usize,
    is_shown: bool,
}

impl Progress {
    /// The number of znodes between updates.
    const STEP: usize = 1000;

    pub fn new(verb: &'static str) -> Progress {
        Progress { verb, count: 0, is_shown: false }
    }

    pub fn advance(&mut self) {
        self.count += 1;
        if self.count.is_multiple_of(Progress::STEP) && io::stderr().is_terminal() {
            self.is_shown = true;
            let _ = write!(io::stderr(), "\rznode: {} znodes {}", self.count, self.verb);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

/// Resolves when the reader of standard output, a pipe or socket, has closed it.
pub async fn reader_closed() {
    let (sender, closed) = tokio::sync::oneshot::channel::<()>();
    // Uses a thread because other processes may share the descriptor, so it must stay blocking.
    std::thread::spawn(move || {
        let stdout = std::io::stdout();
        let mut descriptors = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
        // poll reports errors without being asked for them, and never any for a regular file.
        while nix::poll::poll(&mut descriptors, PollTimeout::NONE) == Err(Errno::EINTR) {}
        let is_error = PollFlags::POLLERR | PollFlags::POLLHUP;
        if descriptors[0].revents().is_some_and(|events| events.intersects(is_error)) {
            let _ = sender.send(());
        }
    });
    if closed.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Formats a value as one line of JSON that is safe on a terminal.
pub fn format_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("the keys of our maps are strings");
    escape::json(&json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_quoted_for_the_shell() {
        assert_eq!(shell_word("/a-b/c.d"), "/a-b/c.d");
        assert_eq!(shell_word("/it's $x"), r"'/it'\''s $x'");
    }

    #[test]
    fn control_characters_are_escaped() {
        let mut out = Vec::new();
        print_line(&mut out, "a\tb\x1b[2J\nc\u{9b}31m é").unwrap();
        print_lines(&mut out, "1\x07\n2\n").unwrap();
        let expected = "a\tb\\u{1b}[2J\\nc\\u{9b}31m é\n1\\u{7}\n2\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert_eq!(format_json(&"\x1b\u{9b}\x7f"), r#""\u001b\u009b\u007f""#);
    }

    #[test]
    fn json_strings_are_escaped() {
        let json = format_stat_json("/a\"b\\c", Some("null"), &Stat::default());
        assert!(json.starts_with(r#"{"path":"/a\"b\\c","data":"null","czxid":"0x0","ctime":0,"#));
        assert!(json.ends_with(r#""numChildren":0}"#));
    }
}
