//! The call that lists the changes at and below a znode. The servers allow one history query per
//! key at a time, so the page sends one only when its user asks for it.

use serde_json::{Value, json};
use znodefs_common::history::{Action, Change, Login, is_bookkeeping};

use super::problem::Problem;
use crate::cli::arguments::parse_path;
use crate::cli::connector::Connector;
use crate::cli::history::{Entry, History, gap};

/// The greatest number of changes in a list.
const CHANGES_MAX: usize = 500;
/// How many lines of one change's differences are shown, and how many bytes of them.
const LINES_MAX: usize = 200;
const BYTES_MAX: usize = 32 << 10;

pub fn valid_path(path: &str) -> Result<String, Problem> {
    parse_path(path).map_err(|reason| Problem::invalid(format!("invalid path '{path}': {reason}")))
}

/// Returns up to `limit` changes, newest first, with notes on the parts that no replica has.
pub async fn list(
    connector: &Connector<'_>,
    path: &str,
    limit: usize,
    has_values: bool,
) -> Result<Value, Problem> {
    let (path, limit) = (valid_path(path)?, limit.min(CHANGES_MAX));
    let mut history = History::new(connector);
    let (mut rows, mut count) = (Vec::new(), 0);
    let visit = |entries: &[Entry<'_>]| {
        for entry in entries {
            match *entry {
                Entry::Change(change, login) => {
                    count += 1;
                    if count <= limit {
                        rows.push(change_json(connector, change, login));
                    }
                }
                Entry::Gap(earlier, later) => rows.push(json!({ "note": gap(earlier, later) })),
                Entry::Beginning(first) => {
                    rows.push(json!({ "note": format!("the history begins at {first}") }));
                }
            }
        }
        Ok(())
    };
    // One further change shows that there are more.
    history.changes(&path, None, has_values, limit + 1, visit).await?;
    Ok(json!({
        "entries": rows,
        "hasMore": count > limit,
        "notice": history.notice,
    }))
}

fn change_json(connector: &Connector<'_>, change: &Change, login: Option<&Login>) -> Value {
    let Change { point, action, path, sender, .. } = change;
    let has_version_before = match action {
        Action::Set | Action::Replace | Action::Delete | Action::SetAcl => true,
        Action::Create | Action::CreateEphemeral | Action::EndSession | Action::Reconfig => false,
    };
    json!({
        "time": point.time_ms,
        "zxid": point.zxid.to_string(),
        "action": action.verb(),
        "path": path,
        "by": sender.describe(login),
        "sessionEnded": *action == Action::EndSession,
        "isRestorable": has_version_before && !is_bookkeeping(&connector.path_from_root(path)),
        "differences": abridged(change.differences()),
    })
}

/// Shortens differences to what a page can show, and says so in their last line.
pub fn abridged(mut lines: Vec<String>) -> Vec<String> {
    let mut is_shortened = lines.len() > LINES_MAX;
    lines.truncate(LINES_MAX);
    if lines.iter().map(String::len).sum::<usize>() > BYTES_MAX {
        // Each line gets its share, or a long old line would leave no room for the new one.
        let share = BYTES_MAX / lines.len();
        for line in lines.iter_mut().filter(|line| line.len() > share) {
            line.truncate(line.floor_char_boundary(share));
            line.push('…');
        }
        is_shortened = true;
    }
    if is_shortened {
        lines.push("@@ shortened ('znode history --diff' and 'znode undo -n' show all)".into());
    }
    lines
}
