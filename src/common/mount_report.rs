//! The status that a mount or a mirror publishes for `znode ensemble mounts`, as JSON in [its
//! znode](znodefs_wire::report).

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use znodefs_client::tls::ClientTls;
use znodefs_client::{Client, Error, Operations, if_exists};
use znodefs_wire::report::{LENGTH_MAX, path_of};
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{Acl, CreateMode, ErrorCode, Permissions, Request, Response, SessionId};

/// The key of a service that was issued for this time or less is meant to end. Neither that nor a
/// missing mount is a problem of the fleet.
pub const SHORT_LIFETIME: Duration = Duration::from_hours(14 * 24);

/// The status of a mount. Its host supplies all fields, and nothing verifies them. Later releases
/// may add fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MountReport {
    /// The hostname of the mount's machine.
    pub machine: String,
    pub mountpoint: String,
    pub version: String,
    pub problems: Vec<String>,
    /// The znode of which `znode mirror` keeps a copy in `mountpoint`; `None` for a mount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_of: Option<String>,
    /// Whether a mirror's host is set up for a mount too, so that the mirror does not stand for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expects_mount: bool,
}

impl MountReport {
    /// Shortens the longest texts until the report fits into its znode.
    pub fn encode(mut self) -> Vec<u8> {
        const PROBLEMS_MAX: usize = 16;
        self.problems.truncate(PROBLEMS_MAX);
        loop {
            let encoded = serde_json::to_vec(&self).unwrap_or_default();
            let names = [&mut self.machine, &mut self.mountpoint, &mut self.version];
            let texts = self.problems.iter_mut().chain(names).chain(&mut self.mirror_of);
            match texts.max_by_key(|text| text.len()) {
                Some(text) if encoded.len() > LENGTH_MAX => {
                    text.truncate(text.floor_char_boundary(text.len() * 3 / 4));
                }
                _ => return encoded,
            }
        }
    }

    /// Writes the report into the znode of `session`, which must be the client's.
    pub async fn store(self, client: &Client, session: SessionId) -> Result<(), Error> {
        let send = |request: Request<'_>| client.submit_unfollowed(&request, true);
        let path = &path_of(session);
        let data = Some(Bytes::from(self.encode()));
        let create = |is_private| {
            let permissions = Permissions::READ.union(Permissions::WRITE);
            let own = Acl { permissions, scheme: "auth".into(), id: String::new() };
            let acl = if is_private {
                vec![own, Acl::world(Permissions::READ)]
            } else {
                vec![Acl::world(permissions)]
            };
            let mode = CreateMode::Ephemeral;
            send(Request::Create(CreateRequest::new(path, data.clone(), acl, mode, 0)))
        };
        // The report may already exist, since a predecessor had the same session.
        let mut found = if_exists(send(Request::GetData { path, watch: false }).await)?;
        if found.is_some() && names_another_key(client, path).await? {
            match send(Request::Delete { path, version: -1 }).await {
                Ok(_) => found = None,
                // A reader without groups can delete nothing.
                Err(error) if error.code() == Some(ErrorCode::NoAuth) => {}
                Err(error) => return Err(error),
            }
        }
        let written = match found.map(|reply| reply.response) {
            Some(Response::Data { data: stored, .. }) if stored == data => return Ok(()),
            Some(_) => send(Request::SetData { path, data: data.clone(), version: -1 }).await,
            None => match create(client.has_identity()).await {
                // The servers have not asked for our certificate, so the `auth` scheme is invalid.
                // Fall back to an open ACL.
                Err(error) if error.code() == Some(ErrorCode::InvalidAcl) => create(false).await,
                created => created,
            },
        };
        written.map(drop)
    }

    /// Decodes a report. Invalid data yields one whose only problem is "invalid report".
    pub fn decode(data: &[u8]) -> MountReport {
        let decoded =
            if data.len() <= LENGTH_MAX { serde_json::from_slice(data).ok() } else { None };
        decoded.unwrap_or_else(|| MountReport {
            problems: vec!["invalid report".into()],
            ..MountReport::default()
        })
    }
}

/// Returns whether a report has another subject than the client's certificate. The subject is in its
/// ACL, which cannot be changed.
async fn names_another_key(client: &Client, path: &str) -> Result<bool, Error> {
    let Some(subject) = client.tls().and_then(ClientTls::subject) else { return Ok(false) };
    let reply = client.submit_unfollowed(&Request::GetAcl { path }, true).await?;
    let Response::Acl { acl, .. } = reply.response else { return Ok(false) };
    Ok(acl.iter().any(|entry| entry.scheme == "x509" && entry.id != subject))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_report_keeps_its_short_texts() {
        let report = MountReport {
            machine: "web1".into(),
            mountpoint: "/\u{1}é".repeat(1000),
            version: "1.0.0".into(),
            problems: vec!["x".repeat(500); 40],
            mirror_of: Some("/a".repeat(1000)),
            expects_mount: true,
        };
        let decoded = MountReport::decode(&report.encode());
        assert_eq!((&*decoded.machine, decoded.problems.len()), ("web1", 16));
    }
}
