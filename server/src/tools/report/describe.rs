//! Formats transactions as text and JSON. Omits values and password hashes unless requested.

use std::fmt::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use znodefs_client::escape;
use znodefs_common::timestamp::format_time;
use znodefs_core::tree::OwnerKind;
use znodefs_core::txn::{Txn, TxnBody, TxnChange};
use znodefs_wire::{Acl, ErrorCode};

/// Whether `path` is `prefix` or a descendant of it.
pub(crate) fn is_below(path: &str, prefix: &str) -> bool {
    let prefix = prefix.trim_end_matches('/');
    path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Parses the path of a znode on the command line. Ignores a final slash.
pub(crate) fn parse_path(text: &str) -> Result<String, String> {
    let path = text.strip_suffix('/').filter(|path| !path.is_empty()).unwrap_or(text);
    znodefs_wire::path::validate(path).map_err(|error| error.to_string())?;
    Ok(path.to_owned())
}

/// Formats a transaction as one line.
pub(crate) fn text(txn: &Txn, with_data: bool) -> String {
    let mut line = format!("{}  {}", txn.zxid, format_time(txn.time_ms));
    // Writing to a string cannot fail.
    if txn.session_id.0 != 0 {
        let _ = write!(line, "  session {} xid {}", txn.session_id, txn.xid);
    }
    let _ = write!(line, "  {}", escape::whole(body_text(&txn.body, with_data)));
    line
}

fn body_text(body: &TxnBody, with_data: bool) -> String {
    match body {
        TxnBody::Error(code) => format!("failed: {}", error_name(*code)),
        TxnBody::MultiError(codes) => {
            let names: Vec<String> = codes.iter().map(|code| error_name(*code)).collect();
            format!("multi failed: {}", names.join(", "))
        }
        TxnBody::CreateSession { timeout_ms } => format!("create session, timeout {timeout_ms} ms"),
        TxnBody::CloseSession { ephemerals } if ephemerals.is_empty() => "close session".to_owned(),
        TxnBody::CloseSession { ephemerals } => {
            format!("close session and delete {}", ephemerals.join(" "))
        }
        TxnBody::Change(change) => change_text(change, with_data),
        TxnBody::Multi(changes) => {
            let texts: Vec<String> =
                changes.iter().map(|change| change_text(change, with_data)).collect();
            format!("multi of {}: {}", changes.len(), texts.join("; "))
        }
        TxnBody::Reconfig { members, .. } => {
            format!("reconfig: {}", members.trim_end().replace('\n', ", "))
        }
    }
}

fn change_text(change: &TxnChange, with_data: bool) -> String {
    match change {
        TxnChange::Create { path, data, acl, ephemeral_owner, .. } => {
            let kind = kind_text(OwnerKind::from_stored(*ephemeral_owner));
            let data = data_text(data.as_deref(), with_data);
            let acl = acl_text(acl, with_data);
            format!("create {path}{kind} {data} acl {acl}")
        }
        TxnChange::Delete { path } => format!("delete {path}"),
        TxnChange::SetData { path, data, version } => {
            format!("set {path} {} version {version}", data_text(data.as_deref(), with_data))
        }
        TxnChange::SetAcl { path, acl, aversion } => {
            format!("setAcl {path} {} aversion {aversion}", acl_text(acl, with_data))
        }
        TxnChange::Check => "check".to_owned(),
    }
}

/// Formats a value, or only its length.
pub(crate) fn data_text(data: Option<&[u8]>, with_data: bool) -> String {
    match data {
        None => "null".to_owned(),
        Some(data) if with_data => match std::str::from_utf8(data) {
            Ok(text) => format!("{text:?}"),
            Err(_) => format!("base64:{}", BASE64_STANDARD.encode(data)),
        },
        Some(data) => format!("({} bytes)", data.len()),
    }
}

fn acl_text(acl: &[Acl], with_data: bool) -> String {
    if with_data { Acl::format_list(acl) } else { Acl::format_list(&Acl::without_hashes(acl)) }
}

fn error_name(code: i32) -> String {
    match ErrorCode::from_code(code) {
        _ if code == 0 => "ok".to_owned(),
        Some(error) => format!("{error:?}"),
        None => format!("error {code}"),
    }
}

/// Formats a transaction as JSON.
pub(crate) fn json(txn: &Txn, with_data: bool) -> Value {
    let mut value = json!({
        "kind": "txn",
        "zxid": txn.zxid.to_string(),
        "time": format_time(txn.time_ms),
        "time_ms": txn.time_ms,
        "session": txn.session_id.to_string(),
        "xid": txn.xid,
    });
    merge(&mut value, body_json(&txn.body, with_data));
    value
}

/// Adds the fields of one object to another.
pub(crate) fn merge(into: &mut Value, from: Value) {
    if let (Value::Object(into), Value::Object(from)) = (into, from) {
        into.extend(from);
    }
}

fn body_json(body: &TxnBody, with_data: bool) -> Value {
    match body {
        TxnBody::Error(code) => json!({"op": "error", "error": error_name(*code), "code": code}),
        TxnBody::MultiError(codes) => {
            let names: Vec<String> = codes.iter().map(|code| error_name(*code)).collect();
            json!({"op": "multiError", "errors": names, "codes": codes})
        }
        TxnBody::CreateSession { timeout_ms } => {
            json!({"op": "createSession", "timeout_ms": timeout_ms})
        }
        TxnBody::CloseSession { ephemerals } => {
            json!({"op": "closeSession", "ephemerals": ephemerals})
        }
        TxnBody::Change(change) => change_json(change, with_data),
        TxnBody::Multi(changes) => {
            let changes: Vec<Value> =
                changes.iter().map(|change| change_json(change, with_data)).collect();
            json!({"op": "multi", "changes": changes})
        }
        TxnBody::Reconfig { members, .. } => json!({"op": "reconfig", "members": members}),
    }
}

fn change_json(change: &TxnChange, with_data: bool) -> Value {
    match change {
        TxnChange::Create { path, data, acl, ephemeral_owner, .. } => {
            let mut value = json!({"op": "create", "path": path, "acl": acl_text(acl, with_data)});
            merge(&mut value, owner_json(*ephemeral_owner));
            merge(&mut value, data_json(data.as_deref(), with_data));
            value
        }
        TxnChange::Delete { path } => json!({"op": "delete", "path": path}),
        TxnChange::SetData { path, data, version } => {
            let mut value = json!({"op": "setData", "path": path, "version": version});
            merge(&mut value, data_json(data.as_deref(), with_data));
            value
        }
        TxnChange::SetAcl { path, acl, aversion } => json!({
            "op": "setAcl", "path": path, "acl": acl_text(acl, with_data), "aversion": aversion,
        }),
        TxnChange::Check => json!({"op": "check"}),
    }
}

pub(crate) fn kind_text(kind: OwnerKind) -> String {
    match kind {
        OwnerKind::Persistent => String::new(),
        OwnerKind::Ephemeral(session) => format!(" ephemeral of {session}"),
        OwnerKind::Container => " container".to_owned(),
        OwnerKind::Ttl { ttl_ms } => format!(" ttl {ttl_ms} ms"),
    }
}

/// Returns the fields for a znode's kind, decoded from its stored owner.
pub(crate) fn owner_json(stored: i64) -> Value {
    match OwnerKind::from_stored(stored) {
        OwnerKind::Persistent => json!({}),
        OwnerKind::Ephemeral(session) => json!({"ephemeral_owner": session.to_string()}),
        OwnerKind::Container => json!({"container": true}),
        OwnerKind::Ttl { ttl_ms } => json!({"ttl_ms": ttl_ms}),
    }
}

/// Returns the fields for a value: its length and, if requested, the value.
pub(crate) fn data_json(data: Option<&[u8]>, with_data: bool) -> Value {
    let mut value = json!({"data_length": data.map(<[u8]>::len)});
    if let Some(data) = data
        && with_data
    {
        match std::str::from_utf8(data) {
            Ok(text) => merge(&mut value, json!({"data": text})),
            Err(_) => merge(&mut value, json!({"data_base64": BASE64_STANDARD.encode(data)})),
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use znodefs_wire::{Permissions, SessionId, Zxid};

    use super::*;

    #[test]
    fn the_id_of_an_acl_cannot_forge_lines() {
        let id = "a\n0x2\u{1b}[2J".into();
        let acl = [Acl { permissions: Permissions::READ, scheme: "sasl".into(), id }].into();
        let body = TxnBody::Change(TxnChange::SetAcl { path: "/a".into(), acl, aversion: 1 });
        let (zxid, session_id, origin) = (Zxid(1), SessionId(0), Default::default());
        let line = text(&Txn { zxid, session_id, xid: 0, origin, time_ms: 0, body }, true);
        assert!(line.contains("0x2") && !line.contains(char::is_control), "{line:?}");
    }
}
