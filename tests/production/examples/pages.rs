//! Takes scripts from the pages.

use znodefs_tests::binaries::read_page;

/// Returns a page, in which the README's `mnt/app` is where production keeps it.
pub fn read(page: &str) -> String {
    read_page(page).replace("mnt/app", "/mnt/zk/shared/app")
}

/// Returns the scripts after a heading. Of a `console` block, these are only its commands.
pub fn scripts(page: &str, heading: &str) -> Vec<String> {
    let text = read(page);
    let (_, section) = text.split_once(&format!("# {heading}\n")).expect(heading);
    let script = |block: &str| match block.split_once('\n')? {
        ("sh", script) => Some(script.to_string()),
        ("console", session) => {
            Some(session.split_inclusive('\n').filter_map(|line| line.strip_prefix("$ ")).collect())
        }
        _ => None,
    };
    section.split("```").skip(1).step_by(2).filter_map(script).collect()
}

/// Returns the first script after a heading.
pub fn script(page: &str, heading: &str) -> String {
    scripts(page, heading).remove(0)
}

/// Drops the lines after the first one with `text`, which only show the result.
pub fn through(script: &str, text: &str) -> String {
    let last = script.lines().position(|line| line.contains(text)).expect(text);
    script.split_inclusive('\n').take(last + 1).collect()
}

/// Drops the lines with `text`.
pub fn without(script: &str, text: &str) -> String {
    script.split_inclusive('\n').filter(|line| !line.contains(text)).collect()
}

/// Returns the last line with `text`, without its prompt.
pub fn line(script: &str, text: &str) -> String {
    let line = script.lines().rfind(|line| line.contains(text));
    let line = line.unwrap_or_else(|| panic!("no line has {text:?}"));
    line.split_once("$ ").map_or(line, |(_, command)| command).to_string()
}
