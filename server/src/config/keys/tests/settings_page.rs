//! `docs/settings.md`: the table of all keys, generated from the code. To update it after a change,
//! run `ZNODEFS_UPDATE=1 scripts/test unit settings_page`.

use std::fmt::Write;
use std::path::Path;

use crate::config::keys::*;

const HEAD: &str = "\
# Settings

Every key of `zoo.cfg` that ZooKeeper 3.10 documents, and those that only `znoded` has, with their effect in `znoded`. A key can also be
written with the prefix `zookeeper.`, as for a Java system property. An unknown key is a warning; an invalid value stops the start, with the
file, the line and the expected value. A boolean is `true` or `false`.

";

/// Escapes text for a cell of a table.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "&lt;")
}

fn values(effect: SettingEffect) -> String {
    match effect {
        SettingEffect::Boolean(_) => "boolean".into(),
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

/// Returns a table whose first column has the keys. Keys whose other cells are equal share a row.
fn table(head: &str, rows: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let mut merged: Vec<(String, String)> = Vec::new();
    for (key, cells) in rows {
        match merged.iter_mut().find(|(_, other)| *other == cells) {
            Some((keys, _)) => write!(keys, ", `{key}`").unwrap(),
            None => merged.push((format!("`{key}`"), cells)),
        }
    }
    let mut table = format!("| key | {head} |\n|---|{}\n", "---|".repeat(head.split('|').count()));
    for (keys, cells) in merged {
        writeln!(table, "| {keys} | {cells} |").unwrap();
    }
    table
}

fn keys_without_an_effect() -> String {
    let mut rejected = Vec::new();
    let mut warned = Vec::new();
    let mut ignored = Vec::new();
    for Setting { key, effect, about } in UNSUPPORTED {
        match effect {
            SettingEffect::Rejected { reason, .. } => rejected.push((*key, cell(reason))),
            SettingEffect::Warned { advice, .. } => {
                warned.push((*key, cell(advice.trim_start_matches("no effect: "))));
            }
            // After a semicolon, the description says what `znoded` does instead.
            _ if about.contains(';') => ignored.push(format!("`{key}` ({about})")),
            _ => ignored.push(format!("`{key}`")),
        }
    }
    format!(
        "A `*` matches the keys that have no more specific entry. A replica **does not start** \
         with a key that would protect or restrict\nif it were implemented, unless its value turns \
         that off:\n\n{}\nThese keys cause a **warning**:\n\n{}\n\
         These keys tune parts of ZooKeeper that work differently here, and are **ignored**:\n{}.\n",
        table("reason", rejected),
        table("reason", warned),
        ignored.join(",\n")
    )
}

fn page() -> String {
    let rows = implemented().map(|Setting { key, effect, about }| {
        (*key, format!("{} | {}", cell(&values(*effect)), cell(about)))
    });
    format!(
        "{HEAD}## Keys with an effect\n\n{}\n## Keys without an effect\n\n{}",
        table("value | meaning", rows),
        keys_without_an_effect()
    )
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
