//! `znode tree`: draws a subtree.

use std::collections::VecDeque;
use std::io::{BufWriter, Write};

use bytes::Bytes;
use znodefs_client::{Client, Error, Operations};
use znodefs_common::subtree::WINDOW;
use znodefs_wire::Stat;

use crate::cli::arguments::parse_path;
use crate::cli::failure::Failure;
use crate::cli::output::print_line;
use crate::cli::tree::next_readable;
use crate::cli::tree::walk::{TreeWalk, Visit};

/// Longer data is cut.
const DATA_LENGTH_MAX: usize = 60;

/// Draw a subtree
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Ephemeral znodes are marked with (ephemeral).

Examples:
  znode tree                     the whole tree
  znode tree --depth 2 /app      two levels below /app
  znode tree --data /app         with the first line of each value")]
pub struct TreeCommand {
    /// Path of the top znode
    #[arg(value_parser = parse_path, default_value = "/")]
    path: String,
    /// Show only this many levels below PATH
    #[arg(short = 'L', long, value_name = "N")]
    depth: Option<usize>,
    /// Show the first line of each znode's data
    #[arg(short, long)]
    data: bool,
}

impl TreeCommand {
    pub async fn run(self, client: &Client) -> Result<(), Failure> {
        let mut out = BufWriter::new(std::io::stdout());
        let mut walk = TreeWalk::with_depth(client, &self.path, self.depth.unwrap_or(usize::MAX));
        let mut branches = Branches::default();
        let mut in_flight = VecDeque::new();
        let mut result = Ok(());
        let mut count: u64 = 0;
        let mut at_end = false;
        while !at_end {
            match next_readable(&mut walk, &mut result).await? {
                Some(visit) => {
                    let data = self.data.then(|| client.get_data(&visit.path, false));
                    in_flight.push_back((visit, data));
                }
                None => at_end = true,
            }
            while (at_end || in_flight.len() >= WINDOW)
                && let Some((visit, data)) = in_flight.pop_front()
            {
                let mut line = branches.line(&visit);
                if let Some(data) = data {
                    line += &format_data(data.await);
                }
                print_line(&mut out, line)?;
                count += 1;
            }
        }
        writeln!(out, "\n{count} {}", if count == 1 { "znode" } else { "znodes" })?;
        out.flush()?;
        result
    }
}

/// Draws the lines that connect a znode with its parent.
#[derive(Default)]
struct Branches {
    /// For each level above the next znode: no sibling of the ancestor follows.
    ended: Vec<bool>,
}

impl Branches {
    /// Returns the line of the next znode in depth-first order.
    fn line(&mut self, visit: &Visit) -> String {
        let mark = if visit.stat.ephemeral_owner.0 != 0 { " (ephemeral)" } else { "" };
        let Some(level) = visit.depth.checked_sub(1) else {
            return format!("{}{mark}", visit.path);
        };
        self.ended.truncate(level);
        let above: String =
            self.ended.iter().map(|ended| if *ended { "    " } else { "│   " }).collect();
        self.ended.push(visit.is_last);
        let branch = if visit.is_last { "└── " } else { "├── " };
        let name = visit.path.rsplit('/').next().unwrap_or_default();
        format!("{above}{branch}{name}{mark}")
    }
}

/// Returns ` = ` and the first line of the data; nothing if there is no data.
fn format_data(data: Result<(Option<Bytes>, Stat), Error>) -> String {
    let data = match data {
        Ok((data, _)) => data.unwrap_or_default(),
        Err(error) => return error.code().map_or(String::new(), |code| format!("  ({code})")),
    };
    let Ok(text) = std::str::from_utf8(&data) else {
        return format!(" = ({} bytes, not text)", data.len());
    };
    let line = text.lines().next().unwrap_or_default();
    let shown: String = line.chars().take(DATA_LENGTH_MAX).collect();
    let is_cut = shown.len() < text.trim_end_matches('\n').len();
    if text.is_empty() {
        String::new()
    } else {
        format!(" = {shown}{}", if is_cut { "…" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visit(path: &str, is_last: bool) -> Visit {
        let depth = path.matches('/').count() - usize::from(path == "/");
        Visit { path: path.into(), stat: Stat::default(), depth, is_last }
    }

    #[test]
    fn branches_connect_siblings() {
        let mut branches = Branches::default();
        let visits = [("/", true), ("/a", false), ("/a/x", true), ("/a/x/y", true), ("/b", true)];
        let lines = visits.map(|(path, is_last)| branches.line(&visit(path, is_last)));
        assert_eq!(lines, ["/", "├── a", "│   └── x", "│       └── y", "└── b"]);
    }

    #[test]
    fn data_is_shown_as_one_short_line() {
        let shown =
            |data: &[u8]| format_data(Ok((Some(Bytes::copy_from_slice(data)), Stat::default())));
        assert_eq!(shown(b""), "");
        assert_eq!(shown(b"port=80\n"), " = port=80");
        assert_eq!(shown(b"port=80\nhost=a\n"), " = port=80…");
        assert_eq!(shown(&[b'x'; 61]), format!(" = {}…", "x".repeat(60)));
        assert_eq!(shown(b"\xff\xfe"), " = (2 bytes, not text)");
    }
}
