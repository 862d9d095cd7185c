//! The text format of `znode export` and `znode import`, which `docs/subtrees.md` describes.
//!
//! A text has a header, a block for each znode, and a last line that proves that nothing is
//! missing. Each line of a value is a line of the text, so that differences are readable.

pub mod lines;

use std::io::BufRead;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use znodefs_client::escape::{foreign, is_unsafe};
use znodefs_wire::{Acl, Permissions, path};

use super::acl::is_masked;
use crate::cli::output::format_json;
use lines::{LineError, Lines};

const HEADER: &str = "znodefs export 1";
const HEADER_WITHOUT_ACLS: &str = "znodefs export 1 without ACLs";
/// The last line.
pub const END: &str = "end";
/// The number of bytes in a line of base64, which has 76 characters then.
const BASE64_LINE_BYTES: usize = 57;

/// A znode in a text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The path with the top of the subtree as root.
    pub path: String,
    pub data: Option<Vec<u8>>,
    /// `None` in a text without ACLs, and empty if the znode has no `acl` line.
    pub acl: Option<Vec<Acl>>,
    /// The least number of its next sequential child.
    pub counter: i32,
    /// With the numbers of their lines.
    pub typos: Vec<(usize, SuspectedTypo)>,
}

/// Something that an export can contain, but that is more likely a slip in editing it. Only the
/// tree can tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SuspectedTypo {
    /// An unquoted name begins or ends with a blank. This is the name without them.
    Blanks(String),
    /// No password matches this entry.
    Hash(Acl),
}

/// Returns the first line.
pub fn header(has_acls: bool) -> &'static str {
    if has_acls { HEADER } else { HEADER_WITHOUT_ACLS }
}

/// Returns the lines of a znode. `path` has the top of the subtree as root.
pub fn format_block(path: &str, data: Option<&[u8]>, acl: Option<&[Acl]>) -> Vec<String> {
    let relative = path.strip_prefix('/').filter(|rest| !rest.is_empty()).unwrap_or(".");
    let has_blanks = relative.split('/').any(|name| name != name.trim());
    let quoted = if has_blanks { format_json(&relative) } else { quote(relative) };
    let mut lines = vec![format!("znode {quoted}")];
    let is_open = |acl: &[Acl]| matches!(acl, [only] if *only == Acl::world(Permissions::ALL));
    lines.extend(format_acl(acl.filter(|acl| !is_open(acl)).unwrap_or_default()));
    lines.extend(format_data(data));
    lines
}

pub fn format_counter(counter: i32) -> Option<String> {
    (counter > 0).then(|| format!("  counter {counter}"))
}

pub fn format_acl(acl: &[Acl]) -> Vec<String> {
    acl.iter().map(|entry| format!("  acl {}", quote(&entry.to_string()))).collect()
}

pub fn format_data(data: Option<&[u8]>) -> Vec<String> {
    let Some(data) = data else { return Vec::new() };
    match std::str::from_utf8(data) {
        Ok("") => vec!["  data \"\"".into()],
        Ok(text) if !text.contains('\0') => {
            let piece = |piece: &str| match piece.strip_suffix('\n') {
                Some(line) => format!("  line {}", quote(line)),
                None => format!("  data {}", quote(piece)),
            };
            text.split_inclusive('\n').map(piece).collect()
        }
        _ => {
            let chunks = data.chunks(BASE64_LINE_BYTES);
            chunks.map(|chunk| format!("  base64 {}", BASE64.encode(chunk))).collect()
        }
    }
}

/// Returns the text itself, or a JSON string if an editor or a terminal could change it.
fn quote(text: &str) -> String {
    let is_plain = !text.starts_with('"')
        && text.ends_with(|last: char| !last.is_whitespace())
        && !text.contains(|character| character != '\t' && is_unsafe(character));
    if is_plain { text.into() } else { format_json(&text) }
}

fn unquote(text: &str) -> Result<String, String> {
    if !text.starts_with('"') {
        return Ok(text.into());
    }
    serde_json::from_str(text).map_err(|_| "text that starts with \" must be a JSON string".into())
}

/// Reads a text and passes each block to `accept`, with the number of its first line. Values may
/// have `length_max` bytes.
pub fn parse(
    input: impl BufRead,
    length_max: usize,
    mut accept: impl FnMut(Block, usize) -> Result<(), String>,
) -> Result<(), LineError> {
    let mut lines = Lines::new(input, length_max);
    let has_acls = match lines.next_line()?.as_deref().map(str::trim_end) {
        Some(HEADER) => true,
        Some(HEADER_WITHOUT_ACLS) => false,
        _ => return Err(lines.error(format!("expected '{HEADER}', as 'znode export' prints"))),
    };
    let mut current: Option<(Block, usize)> = None;
    let mut acl_length = 0;
    while let Some(line) = lines.next_line()? {
        let line = line.trim_start();
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        match keyword {
            "znode" => acl_length = 0,
            "acl" => acl_length += line.len(),
            _ => {}
        }
        if acl_length > lines.length_max() {
            return Err(lines.error(format!("ACL too large: client limit {length_max} bytes")));
        }
        if matches!(keyword, "znode" | END)
            && let Some((block, line)) = current.take()
        {
            accept(block, line).map_err(|reason| LineError { line, reason })?;
        }
        let parsed = match (keyword, &mut current) {
            (END, _) if rest.trim().is_empty() => {
                return match lines.next_line()? {
                    None => Ok(()),
                    Some(_) => Err(lines.error(format!("text after the line '{END}'"))),
                };
            }
            ("znode", _) => parse_path(rest.trim_end()).map(|path| {
                let blanks = without_blanks(rest.trim_end(), &path).map(SuspectedTypo::Blanks);
                let typos = Vec::from_iter(blanks.map(|typo| (lines.number(), typo)));
                let block = Block { path, acl: has_acls.then(Vec::new), typos, ..Block::default() };
                current = Some((block, lines.number()));
            }),
            (_, Some((block, _))) => add_to_block(block, keyword, rest, lines.number(), length_max),
            (_, None) => Err("expected 'znode PATH'".into()),
        };
        parsed.map_err(|reason| lines.error(reason))?;
    }
    Err(lines.error(format!("the text is incomplete: its last line must be '{END}'")))
}

fn parse_path(text: &str) -> Result<String, String> {
    let relative = unquote(text)?;
    if relative == "." {
        return Ok("/".into());
    }
    if relative.is_empty() || relative.starts_with('/') {
        return Err("expected a relative path, or . for the top of the subtree".into());
    }
    let path = format!("/{relative}");
    match path::validate(&path) {
        Ok(()) => Ok(path),
        Err(error) => Err(format!("invalid path '{}': {}", foreign(relative), error.reason)),
    }
}

/// Returns the last name of `path` without the blanks around it, if it has any and `text` does not
/// quote them.
fn without_blanks(text: &str, path: &str) -> Option<String> {
    let name = path::name(path);
    let meant = unquote(name.trim()).unwrap_or_else(|_| name.trim().into());
    (!text.starts_with('"') && name != name.trim()).then_some(meant)
}

fn add_to_block(
    block: &mut Block,
    keyword: &str,
    text: &str,
    line: usize,
    length_max: usize,
) -> Result<(), String> {
    let piece = match keyword {
        "line" => (unquote(text)? + "\n").into_bytes(),
        "data" => unquote(text)?.into_bytes(),
        "base64" => BASE64.decode(text.trim()).map_err(|_| "invalid base64")?,
        "acl" => {
            let entry = Acl::parse(&unquote(text.trim())?).map_err(|error| error.to_string())?;
            if is_masked(std::slice::from_ref(&entry)) {
                return Err(format!("ACL entry '{entry}' has no password hash"));
            }
            if entry.check_hash().is_err() {
                block.typos.push((line, SuspectedTypo::Hash(entry.clone())));
            }
            block.acl.as_mut().ok_or("ACL in a text whose first line excludes them")?.push(entry);
            return Ok(());
        }
        "counter" => {
            let counter = text.trim().parse().ok().filter(|counter| *counter >= 0);
            block.counter = counter.ok_or("invalid counter: expected a number from 0")?;
            return Ok(());
        }
        other => {
            let expected = "expected znode, acl, line, data, base64, counter or end";
            return Err(format!("unknown keyword '{}': {expected}", foreign(other)));
        }
    };
    let data = block.data.get_or_insert_default();
    data.extend(piece);
    if data.len() > length_max {
        Err(format!("value too large: client limit {length_max} bytes"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
