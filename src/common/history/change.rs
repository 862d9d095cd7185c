//! A change of one znode, and its lines in `znode history` and `znoded history`.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_client::escape;
use znodefs_wire::{Acl, SessionId};

use super::{Point, Ticket};
use crate::difference;
use crate::timestamp::format_time;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Change {
    pub point: Point,
    pub action: Action,
    pub path: String,
    pub content: Option<Content>,
    pub sender: Sender,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Create,
    CreateEphemeral,
    Set,
    /// One transaction has deleted and created the znode, as `mv` does to its target.
    Replace,
    Delete,
    /// The servers have deleted an ephemeral znode, because its session has ended.
    EndSession,
    SetAcl,
    Reconfig,
}

/// What a znode had before and after a change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Content {
    /// `None` stands for null data, and for a missing znode.
    Data { old: Option<Bytes>, new: Option<Bytes> },
    /// Without password hashes.
    Acl { old: Arc<[Acl]>, new: Arc<[Acl]> },
}

/// What a transaction tells about its sender.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sender {
    pub ticket: Ticket,
    pub xid: i32,
    /// The replica through which the request came, which alone knows its [`Login`]; 0 without an
    /// ensemble.
    pub server: u8,
    /// What a mount says about itself. No server can check it.
    pub reported_host: Option<String>,
    pub reported_uid: Option<u32>,
}

/// Who has sent the requests of a session, from one request on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub xid: i32,
    /// The identities as `SCHEME:USER`.
    pub users: Vec<String>,
    pub address: Option<IpAddr>,
}

impl Action {
    pub fn verb(self) -> &'static str {
        match self {
            Action::Create | Action::CreateEphemeral => "create",
            Action::Set => "set",
            Action::Replace => "replace",
            Action::Delete | Action::EndSession => "delete",
            Action::SetAcl => "setAcl",
            Action::Reconfig => "reconfig",
        }
    }
}

impl Login {
    /// Returns the name in its certificate.
    pub fn key(&self) -> Option<&str> {
        self.users.iter().find_map(|user| key_in(user))
    }
}

fn key_in(user: &str) -> Option<&str> {
    let subject = user.strip_prefix("x509:")?;
    Some(subject.strip_prefix("CN=").filter(|name| !name.contains(',')).unwrap_or(subject))
}

impl Sender {
    /// Returns the login of this request among those of its session, which are oldest first.
    pub fn login<'a>(&self, logins: &'a [Login]) -> Option<&'a Login> {
        logins.iter().rfind(|login| login.xid <= self.xid).or(logins.last())
    }

    /// Says who it is, as text that is safe on a terminal.
    pub fn describe(&self, login: Option<&Login>) -> String {
        let session = self.ticket.session;
        if session == SessionId(0) {
            return "the servers".to_owned();
        }
        let mut parts = Vec::new();
        match login {
            Some(Login { users, address, .. }) => {
                let name =
                    |user: &String| key_in(user).map_or(user.clone(), |key| format!("key {key}"));
                parts.extend(users.iter().map(name).chain(address.map(|ip| ip.to_string())));
                if parts.is_empty() {
                    parts.push("a host".to_owned());
                }
            }
            None if self.server == 0 => parts.push("an unknown key".to_owned()),
            None => parts.push(format!("an unknown key at server.{}", self.server)),
        }
        parts.push(format!("session {session}"));

        let host = self.reported_host.iter().map(|host| format!("host {host}"));
        let reported: Vec<_> =
            host.chain(self.reported_uid.map(|uid| format!("uid {uid}"))).collect();
        let mut text = parts.join(", ");
        if !reported.is_empty() {
            text += &format!(" (reported: {})", reported.join(", "));
        }
        escape::whole(text).to_string()
    }
}

impl Change {
    /// Returns its line, and those of its differences. They are safe on a terminal.
    pub fn lines(&self, login: Option<&Login>) -> Vec<String> {
        let Change { point, action, path, sender, .. } = self;
        let (time, verb, path) = (format_time(point.time_ms), action.verb(), escape::whole(path));
        let kind = if *action == Action::CreateEphemeral { " (ephemeral)" } else { "" };
        let cause =
            if *action == Action::EndSession { "the servers, as its session ended: " } else { "" };
        let by = sender.describe(login);
        let line = format!("{time}  {}  {verb} {path}{kind}  by {cause}{by}", point.zxid);
        [line]
            .into_iter()
            .chain(self.differences().iter().map(|line| format!("  {line}")))
            .collect()
    }

    pub fn differences(&self) -> Vec<String> {
        match &self.content {
            Some(Content::Data { old, new }) => {
                difference::of_values(old.as_deref(), new.as_deref())
            }
            Some(Content::Acl { old, new }) => difference::of_acls(old, new),
            None => Vec::new(),
        }
    }
}
