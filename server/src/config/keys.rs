//! All keys of zoo.cfg and their interpretation. The tables `IMPLEMENTED`, `TLS` and
//! `UNSUPPORTED` are the only list of keys. No I/O.
//!
//! ZooKeeper reads some settings from the file and others from Java system properties
//! `zookeeper.KEY`, and turns unknown keys of the file into such properties. Both spellings are
//! therefore equivalent here.

mod authentication;
mod authentication_draft;
mod draft;
mod implemented;
mod tls;
mod unsupported;
pub(super) mod values;

use std::collections::HashMap;
use std::time::Duration;

use znodefs_common::properties::{FileLine, Property};

use draft::ConfigDraft;
use unsupported::UNSUPPORTED;

use super::{ConfigError, LoadedConfig};

/// A key of the configuration file.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "`about` documents the key")]
pub(crate) struct Setting {
    /// The key without the prefix `zookeeper.`; a trailing `*` matches any suffix.
    pub key: &'static str,
    pub effect: SettingEffect,
    /// A one-line description.
    pub about: &'static str,
}

/// The effect of a key and its accepted values.
#[derive(Clone, Copy, Debug)]
#[allow(dead_code, reason = "the form of a text documents the key")]
pub(crate) enum SettingEffect {
    /// Accepts `true` or `false`.
    Boolean(fn(&mut ConfigDraft, bool)),
    /// Accepts an integer in this range.
    Number(NumberRange, fn(&mut ConfigDraft, i64)),
    /// Accepts a positive number of milliseconds.
    Milliseconds(fn(&mut ConfigDraft, Duration)),
    /// Accepts text in the described form.
    Text(&'static str, fn(&mut ConfigDraft, &Property) -> Result<(), String>),
    /// Ignored silently: it tunes a part that works differently here.
    Ignored,
    /// Ignored with a warning: the operator may rely on it.
    Warned {
        /// Values that match what the replica does anyway.
        harmless: &'static [&'static str],
        advice: &'static str,
    },
    /// Rejected: it protects in a way that is not implemented.
    Rejected {
        /// Values that disable the protection.
        harmless: &'static [&'static str],
        reason: &'static str,
    },
}

/// Minimum and maximum.
pub(crate) type NumberRange = (i64, i64);

/// Returns the keys that have an effect.
fn implemented() -> impl Iterator<Item = &'static Setting> {
    implemented::IMPLEMENTED.iter().chain(tls::TLS)
}

impl Setting {
    fn matches(&self, key: &str) -> bool {
        match self.key.strip_suffix('*') {
            Some(start) => key.starts_with(start),
            None => key == self.key,
        }
    }

    /// Finds a key; `None` if ZooKeeper does not have it either.
    pub(crate) fn find(key: &str) -> Option<&'static Setting> {
        let key = key.strip_prefix("zookeeper.").unwrap_or(key);
        let all = || implemented().chain(UNSUPPORTED);
        all().find(|setting| setting.key == key).or_else(|| all().find(|one| one.matches(key)))
    }

    fn find_ignoring_case(key: &str) -> Option<&'static Setting> {
        let mut all = implemented().chain(UNSUPPORTED);
        all.find(|setting| setting.key.eq_ignore_ascii_case(key))
    }

    /// Applies one property; the error describes the expected value.
    fn apply(&self, draft: &mut ConfigDraft, property: &Property) -> Result<(), String> {
        let value = property.value.as_str();
        match self.effect {
            SettingEffect::Boolean(set) => set(draft, values::boolean(value)?),
            SettingEffect::Number(range, set) => set(draft, values::number(value, range)?),
            SettingEffect::Milliseconds(set) => set(draft, values::milliseconds(value)?),
            SettingEffect::Text(_, set) => set(draft, property)?,
            SettingEffect::Ignored => {}
            SettingEffect::Warned { harmless, .. } | SettingEffect::Rejected { harmless, .. }
                if harmless.iter().any(|one| one.eq_ignore_ascii_case(value)) => {}
            SettingEffect::Warned { advice, .. } => draft.warn(property, advice),
            SettingEffect::Rejected { reason, .. } => return Err(reason.into()),
        }
        Ok(())
    }
}

/// Builds the configuration from a file's properties.
pub fn interpret(file: &str, properties: &[Property]) -> Result<LoadedConfig, ConfigError> {
    let mut draft = ConfigDraft::default();
    let mut seen: HashMap<&str, &FileLine> = HashMap::new();
    for (index, property) in properties.iter().enumerate() {
        let key = property.key.strip_prefix("zookeeper.").unwrap_or(&property.key);
        let Some(setting) = Setting::find(key) else {
            match Setting::find_ignoring_case(key) {
                Some(meant) => draft
                    .warn(property, &format!("unknown key, ignored; did you mean {}?", meant.key)),
                None => draft.warn(property, "unknown key, ignored"),
            }
            continue;
        };
        if let Some(former) = seen.insert(key, &property.place) {
            draft.warn(property, &format!("overrides the value on line {}", former.line));
        }
        if is_replaced_line(property, &properties[index + 1..]) {
            continue;
        }
        setting.apply(&mut draft, property).map_err(|expected| bad_value(property, expected))?;
    }
    draft.finish(file).map_err(|error| match error {
        // An error discards the warning about the misspelled key.
        ConfigError::Missing { file, key, hint } => {
            let misspelled = properties.iter().find(|one| one.key.eq_ignore_ascii_case(&key));
            let hint = misspelled.map_or(hint, |one| {
                format!("line {} has '{}', but keys are case-sensitive", one.place.line, one.key)
            });
            ConfigError::Missing { file, key, hint }
        }
        error => error,
    })
}

/// Returns whether a line about the members is repeated later in its file. ZooKeeper reads only the
/// last one, and these lines would add up.
fn is_replaced_line(property: &Property, later: &[Property]) -> bool {
    let repeats = |it: &Property| it.key == property.key && it.place.file == property.place.file;
    ["server.", "group", "weight"].iter().any(|start| property.key.starts_with(start))
        && later.iter().any(repeats)
}

fn bad_value(property: &Property, mut expected: String) -> ConfigError {
    let Property { place, key, value } = property;
    if value.contains([' ', '\t']) && value.contains(['#', '!']) {
        expected.push_str("; put the comment on its own line");
    }
    if value.starts_with(['"', '\'']) {
        expected.push_str("; remove the quotes, which are part of the value");
    }
    // More people can read the log than the configuration.
    let is_secret = key.ends_with("assword") || key.ends_with("superDigest");
    let value = if is_secret { "…" } else { value };
    ConfigError::BadValue { place: place.clone(), key: key.clone(), value: value.into(), expected }
}

#[cfg(test)]
mod tests;
