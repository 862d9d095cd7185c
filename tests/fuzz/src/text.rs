//! Text written by users. Accepted text must survive being formatted and parsed again.

use znodefs::client::ConnectString;
use znodefs::wire::digest_md5;
use znodefs::wire::membership::{Member, conflict, member_lines, parse_members, parse_version};
use znodefs::{Acl, path};
use znodefs_client::credential::Credential;
use znodefs_server::harness::config::{keys, properties};
use znodefs_server::harness::sasl;

use crate::requests;

pub fn run(input: &[u8]) {
    configuration(input);
    sasl_token(input);
    let Ok(text) = std::str::from_utf8(input) else { return };
    drop(sasl::server_login(text, "Server"));
    members(text);
    connect_string(text);
    acl(text);
    path(text);
    if let Ok(credential) = text.parse::<Credential>() {
        credential.identity();
    }
}

fn configuration(input: &[u8]) {
    let text = properties::decode(input);
    let Ok(properties) = properties::parse("zoo.cfg", &text) else { return };
    match keys::interpret("zoo.cfg", &properties) {
        Err(error) => drop(error.to_string()),
        Ok(loaded) => {
            written_back(&loaded.config.members);
            // An accepted value must not stop the replica later. Only one session timeout may be
            // very long.
            let ticks =
                loaded.config.session_timeout_max.as_millis() / loaded.config.tick.as_millis();
            if ticks < 100 && loaded.config.members.is_empty() {
                requests::run_with(loaded.config, &[]);
            }
        }
    }
}

/// Both sides read tokens of the other.
fn sasl_token(input: &[u8]) {
    if let Ok(verified) = digest_md5::verify(input, "nonce", |_| Some("password")) {
        assert!(!verified.token.is_empty());
    }
    if let Ok((response, _)) = digest_md5::respond(input, "user", "password", "nonce") {
        assert!(response.contains("response="));
    }
}

fn members(text: &str) {
    parse_version(text);
    if let Ok(members) = parse_members(text) {
        conflict(&members);
        written_back(&members);
    }
}

/// Members become part of the replicated configuration, which is text.
fn written_back(members: &[Member]) {
    let lines = member_lines(members);
    assert_eq!(parse_members(&lines).as_deref(), Ok(members), "{lines:?}");
}

fn connect_string(text: &str) {
    if let Ok(servers) = text.parse::<ConnectString>() {
        assert!(!servers.servers.is_empty());
        let written = servers.to_string();
        // Trailing blanks are not part of a connect string, although znode names may end with them.
        if written.trim() == written {
            assert_eq!(written.parse::<ConnectString>().ok(), Some(servers));
        }
    }
}

fn acl(text: &str) {
    if let Ok(list) = Acl::parse_list(text) {
        let written = Acl::format_list(&list);
        assert_eq!(Acl::parse_list(&written).as_ref(), Ok(&list), "{written:?}");
        Acl::without_hashes(&list);
    }
}

fn path(text: &str) {
    let cleaned = path::clean(text);
    if path::validate(text).is_ok() {
        assert_eq!(cleaned, text);
        if let Some(parent) = path::parent(text) {
            assert_eq!(path::validate(parent), Ok(()));
            assert_eq!(path::join(parent, path::name(text)), text);
            assert!(path::is_within(text, parent) && !path::is_within(parent, text));
        }
    }
}
