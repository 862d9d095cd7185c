//! `docs/settings.md`: the table of all keys, generated from the code. To update it after a change,
//! run `ZNODEFS_UPDATE=1 scripts/test unit settings_page`.

use std::fmt::Write;
use std::path::Path;

use crate::config::keys::*;

const HEAD: &str = "\
# Settings

Every key of `zoo.cfg` that ZooKeeper 3.9 documents, and those that only `znoded` has, with their effect in `znoded`. A key can also be
written with the prefix `zookeeper.`, as for a Java system property. An unknown key is a warning; an invalid value stops the start, with the
file, the line and the expected value.

";

/// Escapes text for a cell of a table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;")
}

fn values(effect: SettingEffect) -> String {
    match effect {
        SettingEffect::Boolean(_) => "`true` or `false`".into(),
        SettingEffect::Number((least, most), _) => match (least, most) {
            (i64::MIN..=-1, _) => "a number".into(),
            (_, most) if most >= i64::from(i32::MAX) => format!("a number from {least}"),
            _ => format!("a number from {least} to {most}"),
        },
        SettingEffect::Milliseconds(_) => "milliseconds".into(),
        SettingEffect::Text(form, _) => form.into(),
        _ => String::new(),
    }
}

fn page() -> String {
    let mut page = HEAD.to_string();
    page += "## Keys with an effect\n\n| key | value | meaning |\n|---|---|---|\n";
    for Setting { key, effect, about } in implemented() {
        let value = values(*effect);
        writeln!(page, "| `{key}` | {} | {} |", cell(&value), cell(about)).unwrap();
    }
    page += "\n## Keys without an effect\n\nA replica does not start with a key that would protect or restrict if it were implemented, \
             unless its value turns that off.\n\n| key | purpose in ZooKeeper | `znoded` |\n|---|---|---|\n";
    for Setting { key, effect, about } in UNSUPPORTED {
        let answer = match effect {
            SettingEffect::Rejected { reason, .. } => format!("does not start: {reason}"),
            SettingEffect::Warned { advice, .. } => format!("logs a warning: {advice}"),
            _ => "ignores it".into(),
        };
        writeln!(page, "| `{key}` | {} | {} |", cell(about), cell(&answer)).unwrap();
    }
    page
}

#[test]
fn the_settings_page_is_generated_from_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/settings.md");
    if std::env::var_os("ZNODEFS_UPDATE").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == page(), "docs/settings.md is outdated: ZNODEFS_UPDATE=1 updates it");
}
