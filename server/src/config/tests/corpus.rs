//! Tests with configuration files from the field, in `corpus/`. Comments in a file state the
//! expected result: `# expect: starts`, `# expect error: TEXT` or `# expect warning: TEXT`. `#
//! myid: N` sets the ID of the replica.

use std::path::{Path, PathBuf};

use znodefs_common::properties;

use crate::config::{LoadedConfig, ServerConfig};

type Encoding = dyn Fn(&str) -> Vec<u8>;

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/config/tests/corpus")
}

fn files() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(corpus()).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries.filter(|path| path.extension().unwrap() != "dynamic").collect();
    files.sort();
    files
}

/// Returns the rest of each line that begins with `start`.
fn annotations<'a>(text: &'a str, start: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.strip_prefix(start).map(str::trim)).collect()
}

/// Loads `text`, encoded by `encode`, with all directories moved into a temporary one.
fn load(text: &str, encode: &Encoding) -> Result<LoadedConfig, String> {
    let directory = tempfile::tempdir().unwrap();
    let mut text = text.to_string();
    for property in properties::parse("", &text).unwrap() {
        let path = match property.key.as_str() {
            "dataDir" => directory.path().join("data"),
            "dynamicConfigFile" => corpus().join(&property.value),
            _ => continue,
        };
        text = text.replace(&property.value, path.to_str().unwrap());
    }
    std::fs::create_dir(directory.path().join("data")).unwrap();
    if let [id] = annotations(&text, "# myid:")[..] {
        std::fs::write(directory.path().join("data/myid"), encode(&format!("{id}\n"))).unwrap();
    }
    let path = directory.path().join("zoo.cfg");
    std::fs::write(&path, encode(&text)).unwrap();
    let loaded = ServerConfig::load(&path).map_err(|error| error.to_string());
    loaded.map_err(|error| error.replace(path.to_str().unwrap(), "zoo.cfg"))
}

#[test]
fn every_file_gives_its_expected_result() {
    let utf16 = |text: &str| -> Vec<u8> {
        [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let encodings: [(&str, &Encoding); 4] = [
        ("as it is", &|text| text.into()),
        ("with CRLF line ends", &|text| text.replace('\n', "\r\n").into()),
        ("with a byte order mark", &|text| format!("\u{feff}{text}").into()),
        ("in UTF-16", &utf16),
    ];
    for file in files() {
        let text = std::fs::read_to_string(&file).unwrap();
        let starts = !annotations(&text, "# expect:").is_empty();
        let errors = annotations(&text, "# expect error:");
        let expected = annotations(&text, "# expect warning:");
        assert!(starts != (errors.len() == 1), "{} has no unique expectation", file.display());
        for (encoding, encode) in encodings {
            let case = format!("{} {encoding}", file.display());
            match load(&text, encode) {
                Ok(LoadedConfig { warnings, .. }) => {
                    assert!(starts, "{case} is accepted");
                    assert_eq!(warnings.len(), expected.len(), "{case}: {warnings:#?}");
                    for (warning, expected) in warnings.iter().zip(&expected) {
                        assert!(warning.contains(expected), "{case}: {warning}");
                    }
                }
                Err(error) => {
                    assert!(!starts, "{case}: {error}");
                    let (place, rest) = errors[0].split_once(": ").unwrap_or(("", errors[0]));
                    assert!(error.contains(place) && error.contains(rest), "{case}: {error}");
                }
            }
        }
    }
}
