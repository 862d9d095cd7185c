//! The calls of the page. Each is a JSON object whose member `call` names it; `page/api.js` has the
//! types of the answers. Data is base64, and zxids are strings, since JavaScript rounds them.

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use znodefs_common::difference::changed_ranges;
use znodefs_wire::FRAME_LENGTH_MAX_DEFAULT;

use super::changes::{self, AclEdit, Creation, Deletion, Edit, Transfer};
use super::listing::Selection;
use super::problem::Problem;
use super::restore::{self, Restoration, Version};
use super::{Console, history, reads};
use crate::cli::setup::directory::clients_beside;
use crate::cli::tree::mounts;

#[derive(Deserialize)]
#[serde(tag = "call", rename_all = "lowercase")]
pub enum Call {
    Status,
    Ensemble,
    Clients,
    /// Where a session is connected from.
    Host {
        session: String,
    },
    Locks,
    Mounts,
    Znode {
        path: String,
    },
    Data {
        path: String,
    },
    Children(Selection),
    Search {
        text: String,
    },
    Count {
        path: String,
    },
    /// What a deletion would remove.
    Impact {
        path: String,
    },
    /// Compares lines.
    Difference {
        old: Vec<String>,
        new: Vec<String>,
    },
    Export {
        path: String,
        acls: bool,
    },
    History {
        path: String,
        limit: usize,
    },
    /// What a restoration would change.
    Preview(Version),
    Create(Creation),
    Set(Edit),
    Delete(Deletion),
    Copy(Transfer),
    Acl(AclEdit),
    Restore(Restoration),
}

pub enum Answer {
    Json(Value),
    Text(String),
}

pub fn parse(body: &[u8]) -> Result<Call, Problem> {
    serde_json::from_slice(body).map_err(|error| Problem::invalid(format!("invalid call: {error}")))
}

impl Call {
    fn is_change(&self) -> bool {
        use Call::*;
        match self {
            Create(_) | Set(_) | Delete(_) | Copy(_) | Acl(_) | Restore(_) => true,
            Status | Ensemble | Locks | Mounts | Znode { .. } | Data { .. } | Children(_) => false,
            Clients | Host { .. } | History { .. } => false,
            // It tries its changes, in transactions that cannot succeed.
            Preview(_) => true,
            Search { .. } | Count { .. } | Impact { .. } | Difference { .. } | Export { .. } => {
                false
            }
        }
    }
}

impl Console<'_> {
    /// Returns the length of a call with the largest value that the servers accept.
    pub(super) fn call_length_max(&self) -> usize {
        let request_length_max = self.connector.options.jute_maxbuffer;
        request_length_max.unwrap_or(FRAME_LENGTH_MAX_DEFAULT).saturating_mul(2)
    }

    pub(super) async fn answer(&self, call: Call) -> Result<Answer, Problem> {
        if self.is_view_only && call.is_change() {
            let message = "changes are not allowed: znode web was started with --view-only";
            return Err(Problem::new(StatusCode::FORBIDDEN, message));
        }
        let client = || self.session.client();
        let connector = &self.connector;
        Ok(Answer::Json(match call {
            Call::Status => self.status().await,
            Call::Ensemble => self.ensemble.report(),
            Call::Clients => self.clients.busiest(),
            Call::Host { session } => json!(self.clients.hosts().get(&session)),
            Call::Locks => self.locks.report(&self.connector, &self.clients.hosts())?,
            Call::Mounts => {
                let expected = clients_beside(self.connector.options.files.tls_cert.as_deref());
                let listed = mounts::list(&client()?, expected).await;
                json!(
                    listed
                        .map_err(|error| crate::cli::failure::Failure::failed(error.to_string()))?
                )
            }
            Call::Znode { path } => reads::znode(&client()?, &path).await?,
            Call::Data { path } => reads::data(&client()?, &path).await?,
            Call::Children(selection) => {
                reads::children(&client()?, &self.listings, &selection).await?
            }
            Call::Search { text } => reads::search(&client()?, &text).await?,
            Call::Count { path } => reads::count(&client()?, &path).await?.into(),
            Call::Impact { path } => {
                changes::check_removable(&client()?, &path)?;
                reads::impact(&client()?, &self.connector, &path).await?
            }
            Call::Difference { old, new } => json!(changed_ranges(&old, &new)),
            Call::Export { path, acls } => {
                return reads::export(&client()?, &path, acls).await.map(Answer::Text);
            }
            Call::History { path, limit } => {
                // It opens sessions of its own, which would wait during an outage.
                client()?;
                history::list(connector, &path, limit, !self.is_view_only).await?
            }
            Call::Preview(version) => restore::preview(&client()?, connector, &version).await?,
            Call::Restore(old) => restore::restore(&client()?, connector, &old).await?.into(),
            Call::Create(new) => changes::create(&client()?, connector, new).await?.into(),
            Call::Set(edit) => changes::set(&client()?, connector, edit).await?.into(),
            Call::Delete(old) => changes::delete(&client()?, connector, old).await?.into(),
            Call::Copy(transfer) => changes::copy(&client()?, connector, transfer).await?.into(),
            Call::Acl(edit) => changes::set_acl(&client()?, connector, edit).await?.into(),
        }))
    }

    async fn status(&self) -> Value {
        let zxid = self.session.last_zxid().await;
        json!({
            "servers": self.connector.servers.to_string(),
            "viewOnly": self.is_view_only,
            "zxid": zxid.map(|zxid| zxid.to_string()),
            "health": self.ensemble.health(),
        })
    }
}
