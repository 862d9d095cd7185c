//! Lays out tables. On a narrow terminal, each row takes several lines, so that no cell is cut.

use std::ops::Range;

use unicode_width::UnicodeWidthStr;
use znodefs_common::program::terminal::wrap;

/// A single huge cell does not widen all rows.
const CELL_WIDTH_MAX: usize = 60;
const GAP: usize = 2;
/// The indentation of the further lines of a row.
const INDENT: usize = 4;

/// Returns the lines of a table whose first row has the headings.
pub fn lines<const N: usize>(rows: &[[String; N]], terminal_width: Option<usize>) -> Vec<String> {
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].width()).max().unwrap_or(0));
    let Some(terminal_width) = terminal_width else {
        let widths = widths.map(|width| width.min(CELL_WIDTH_MAX));
        return rows.iter().map(|row| join(row, &widths, GAP)).collect();
    };

    let total = |gap: usize| widths.iter().map(|width| width + gap).sum::<usize>() - gap;
    if let Some(gap) = [GAP, 1].into_iter().find(|gap| total(*gap) <= terminal_width) {
        return rows.iter().map(|row| join(row, &widths, gap)).collect();
    }

    let groups = groups(&widths, terminal_width);
    let mut lines = Vec::new();
    for row in rows {
        for group in &groups {
            let indent = if group.start == 0 { 0 } else { INDENT };
            let line = join(&row[group.clone()], &widths[group.clone()], GAP);
            // Only a column that has its line to itself can be too long.
            let parts = wrap(&line, terminal_width.saturating_sub(indent));
            let parts = parts.iter().filter(|part| !part.is_empty());
            lines.extend(parts.map(|part| format!("{:indent$}{part}", "")));
        }
    }
    lines
}

/// Returns the columns for each line of a row.
fn groups(widths: &[usize], terminal_width: usize) -> Vec<Range<usize>> {
    let mut groups: Vec<Range<usize>> = Vec::new();
    let mut used = 0;
    for (column, width) in widths.iter().enumerate() {
        match groups.last_mut() {
            Some(group) if used + GAP + width <= terminal_width => {
                group.end += 1;
                used += GAP + width;
            }
            _ => {
                used = if column == 0 { *width } else { INDENT + width };
                groups.push(column..column + 1);
            }
        }
    }
    groups
}

fn join(cells: &[String], widths: &[usize], gap: usize) -> String {
    let mut line = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        line += cell;
        line += &" ".repeat(width.saturating_sub(cell.width()) + gap);
    }
    line.trim_end().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(terminal_width: Option<usize>) -> String {
        let rows =
            [["PATH", "KIND", "OWNER"], ["/run/backup", "mkdir", "web1:7:job"], ["/a", "file", ""]];
        lines(&rows.map(|row| row.map(String::from)), terminal_width).join("\n")
    }

    #[test]
    fn columns_are_aligned_on_the_terminal_with_wide_and_combining_characters() {
        let rows = [["PATH", "KIND"], ["/設定", "file"], ["/e\u{301}", "mkdir"]];
        let rows = rows.map(|row| row.map(String::from));
        assert_eq!(lines(&rows, None), ["PATH   KIND", "/設定  file", "/e\u{301}     mkdir"]);
        assert_eq!(lines(&rows, Some(11))[1], "/設定 file");
    }

    #[test]
    fn a_table_first_narrows_its_gaps_and_then_folds_its_rows() {
        let wide = "PATH         KIND   OWNER\n/run/backup  mkdir  web1:7:job\n/a           file";
        assert_eq!(table(None), wide);
        assert_eq!(table(Some(30)), wide);
        assert_eq!(
            table(Some(28)),
            "PATH        KIND  OWNER\n/run/backup mkdir web1:7:job\n/a          file"
        );
        assert_eq!(
            table(Some(27)),
            "PATH         KIND\n    OWNER\n/run/backup  mkdir\n    web1:7:job\n/a           file"
        );
        assert!(table(Some(1)).contains("/run/backup\n    mkdir\n    web1:7:job"));
    }
}
