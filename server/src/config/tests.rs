//! Tests of loading a configuration with its `myid` and its dynamic file.

mod corpus;

use super::*;

fn load(directory: &Path, text: &str) -> Result<LoadedConfig, ConfigError> {
    let path = directory.join("zoo.cfg");
    std::fs::write(&path, text).unwrap();
    ServerConfig::load(&path)
}

#[test]
fn loads_an_ensemble_configuration_and_myid() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("myid"), "2\n").unwrap();
    let data_dir = directory.path().display();
    let text = format!(
        "tickTime=2000\ndataDir={data_dir}\ninitLimit=5\nsyncLimit=2\n\
             server.1=zoo1:2888:3888;2181\nserver.2=zoo2:2888:3888;127.0.0.1:2182\n"
    );
    let config = load(directory.path(), &text).unwrap().config;
    assert_eq!(config.server_id, ServerId(2));
    assert_eq!(config.client_address, "127.0.0.1:2182".parse().unwrap());
    assert_eq!(config.voter_count(), 2);
    assert_eq!(config.session_timeout_max, Duration::from_secs(40));
}

#[test]
fn invalid_bytes_in_myid_are_an_error_only_in_its_first_line() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, b"2\n# gr\xfcn").unwrap();
    assert_eq!(read_my_id(file.path()).unwrap(), Some(ServerId(2)));
    std::fs::write(&file, b"2\xa0").unwrap();
    let message = read_my_id(file.path()).unwrap_err().to_string();
    assert!(message.contains("invalid bytes for UTF-8"), "{message}");
}

#[test]
fn myid_errors_name_the_file_and_the_fix() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().display();
    let text = format!("dataDir={data_dir}\nserver.1=h:1:2;2181\nserver.2=i:1:2;2181\n");
    let message = load(directory.path(), &text).unwrap_err().to_string();
    assert!(message.contains("myid: no such file"), "{message}");
    for (content, expected) in
        [("7", "no line server.7"), ("x", "invalid server ID 'x'"), ("", "invalid server ID ''")]
    {
        std::fs::write(directory.path().join("myid"), content).unwrap();
        let message = load(directory.path(), &text).unwrap_err().to_string();
        assert!(message.contains(expected) && message.contains("write the N"), "{message}");
    }
}

#[test]
fn myid_may_have_any_encoding_and_line_ending() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("myid");
    let contents: [&[u8]; 7] =
        [b"2", b"2\n", b" 2 \r\n", b"\xef\xbb\xbf2\r\n", b"\xff\xfe2\0\r\0\n\0", b"2\n\n", b"02"];
    for content in contents {
        std::fs::write(&path, content).unwrap();
        assert_eq!(read_my_id(&path).unwrap(), Some(ServerId(2)), "{content:?}");
    }
    std::fs::write(&path, "0").unwrap();
    assert_eq!(read_my_id(&path).unwrap(), Some(ServerId(0)));
}

#[test]
fn errors_in_the_dynamic_file_name_its_lines() {
    let directory = tempfile::tempdir().unwrap();
    let dynamic = directory.path().join("zoo.cfg.dynamic.100000000");
    let path = directory.path().display();
    let text =
        format!("dataDir={path}\nclientPort=2181\ndynamicConfigFile={}\n", dynamic.display());
    let message = load(directory.path(), &text).unwrap_err().to_string();
    assert!(message.contains("zoo.cfg:3: dynamicConfigFile="), "{message}");
    std::fs::write(&dynamic, "server.1=h:1:2:participant;2181\nversion=100000000\n").unwrap();
    let LoadedConfig { config, warnings } = load(directory.path(), &text).unwrap();
    assert_eq!((config.members.len(), warnings.len()), (1, 0), "{warnings:?}");
    std::fs::write(&dynamic, "\nserver.1=h:x:2\n").unwrap();
    let message = load(directory.path(), &text).unwrap_err().to_string();
    assert!(message.starts_with(&format!("{}:2: ", dynamic.display())), "{message}");
}

#[test]
fn a_missing_configuration_file_is_named() {
    let message = ServerConfig::load(Path::new("/nonexistent/zoo.cfg")).unwrap_err();
    assert!(message.to_string().contains("/nonexistent/zoo.cfg: "), "{message}");
}

#[test]
fn a_file_with_sync_limit_has_no_peer_timeout_unless_it_names_one() {
    let directory = tempfile::tempdir().unwrap();
    for (lines, expected_ms) in [
        ("", Some(1000)),
        ("syncLimit=5\n", None),
        ("syncLimit=5\nquorum.peerTimeout=700\n", Some(700)),
        ("quorum.peerTimeout=700\nsyncLimit=5\n", Some(700)),
    ] {
        let text = format!("dataDir={}\nclientPort=2181\n{lines}", directory.path().display());
        let config = load(directory.path(), &text).unwrap().config;
        assert_eq!(config.peer_timeout, expected_ms.map(Duration::from_millis), "{lines}");
    }
}

#[test]
fn words_and_digests_without_an_effect_are_explained() {
    let directory = tempfile::tempdir().unwrap();
    for (line, expected) in [
        ("4lw.commands.whitelist=ruok, mntr,", None),
        ("4lw.commands.whitelist=\"*\"", Some("quotes are part of the value")),
        ("4lw.commands.whitelist=ruok # for probes", Some("a comment needs a line of its own")),
        ("4lw.commands.whitelist=ruok,mtnr", Some("'mtnr' has no effect: there is no such")),
        ("superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=", None),
        ("superDigest='super:D/InIHSb7yEEbrWz8b9l71RjZJU='", Some("quotes are part of the value")),
        ("superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU= # old", Some("a comment needs a line")),
        ("superDigest=super:my-password", Some("not in Base64")),
    ] {
        let text = format!("dataDir={}\nclientPort=2181\n{line}\n", directory.path().display());
        let warnings = load(directory.path(), &text).unwrap().warnings.join("\n");
        assert!(expected.map_or(warnings.is_empty(), |text| warnings.contains(text)), "{warnings}");
    }
}
