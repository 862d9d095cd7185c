//! A session on each server of an ensemble, for requests that a specific server must answer.

use std::collections::BTreeMap;
use std::fmt;

use znodefs_client::{Client, ConnectString, Delivery, Error, Operations};
use znodefs_wire::membership::{Member, ServerId, parse_members};
use znodefs_wire::role::rule;
use znodefs_wire::{ErrorCode, Zxid};

use crate::cli::commands::administration::config;
use crate::cli::connector::{self, Connector};
use crate::cli::ensemble_status::{EnsembleStatus, server_id};
use crate::cli::failure::{Failure, key_note};

/// A server that serves clients.
pub struct Replica {
    pub id: ServerId,
    pub address: String,
    pub role: String,
    pub zxid: Option<Zxid>,
    pub client: Client,
}

/// The servers that were reached, and the members of their ensemble.
pub struct Replicas {
    pub serving: BTreeMap<ServerId, Replica>,
    /// Empty for a standalone server.
    pub members: Vec<Member>,
    /// The ID, if it is known, and the description of each failure to reach a server.
    troubles: Vec<(Option<ServerId>, String)>,
}

impl Replicas {
    /// Opens the sessions, runs `work` and closes them. Fails if no server serves.
    pub async fn with<T>(
        connector: &Connector<'_>,
        work: impl AsyncFnOnce(&Replicas) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut replicas = Replicas::open(connector).await;
        let result = async {
            replicas.read_members().await?;
            work(&replicas).await
        };
        let result = result.await;
        for replica in replicas.serving.values() {
            connector::close(&replica.client).await;
        }
        result
    }

    async fn open(connector: &Connector<'_>) -> Replicas {
        let mut serving = BTreeMap::new();
        let mut troubles = Vec::new();
        for (address, status) in EnsembleStatus::query(connector).await.servers {
            if status.lacks_address {
                continue;
            }
            let opened = match &status.trouble {
                Some(trouble) => Err(Failure::failed(trouble)),
                None => open_session(connector, &address).await,
            };
            let client = match opened {
                Ok(client) => client,
                Err(failure) => {
                    troubles.push((status.id(), format!("{address}: {}", failure.message())));
                    continue;
                }
            };
            let id = server_id(&client);
            let role = status.role().into();
            let zxid = status.zxid();
            // A server may have several addresses.
            if let Some(same) = serving.insert(id, Replica { id, address, role, zxid, client }) {
                connector::close(&same.client).await;
            }
        }
        Replicas { serving, members: Vec::new(), troubles }
    }

    async fn read_members(&mut self) -> Result<(), Failure> {
        let Some(any) = self.serving.values().next() else {
            let troubles: Vec<&str> = self.troubles.iter().map(|(_, text)| &**text).collect();
            return Err(Failure::failed(format!("no server is serving: {}", troubles.join("; "))));
        };
        if any.role != "standalone" {
            let text = config::read(&any.client).await?;
            self.members = parse_members(&text).map_err(Failure::failed)?;
        }
        Ok(())
    }

    /// Returns the leader with the newest epoch: a deposed one may not have noticed yet.
    pub fn leader(&self) -> Option<&Replica> {
        self.serving
            .values()
            .filter(|replica| replica.role == "leader")
            .max_by_key(|replica| replica.zxid)
    }

    /// Describes a member without a session.
    pub fn describe_missing(&self, id: ServerId) -> String {
        let trouble = self.troubles.iter().find(|(of, _)| *of == Some(id));
        let reason = trouble.map_or("not reached: add its address to --servers", |(_, text)| text);
        format!("server.{id} ({reason})")
    }
}

async fn open_session(connector: &Connector<'_>, address: &str) -> Result<Client, Failure> {
    let servers: ConnectString = address.parse().map_err(Failure::connecting)?;
    Connector { servers: &servers, ..*connector }.open(|_: Delivery<'_>| {}, false).await
}

impl Replica {
    /// Returns whether it enforces rules and revoked names, as `znoded` does with roles.
    pub async fn knows_rules(&self) -> Result<bool, Failure> {
        let known = self.client.who_am_i().await.map_err(|error| self.failure(&error))?;
        Ok(known
            .iter()
            .any(|identity| identity.scheme == rule::GROUP_SCHEME && identity.user == rule::ALL))
    }

    /// Explains the failure of a request that only `znoded` has.
    pub fn failure(&self, error: &Error) -> Failure {
        Failure::failed(match error.code() {
            Some(ErrorCode::Unimplemented) => {
                format!("{self} does not support this command: it is Apache ZooKeeper")
            }
            Some(ErrorCode::NoAuth) => format!(
                "{self}: not permitted (authenticate as superuser: with an administrator's \
                 certificate, or with --credentials FILE if the servers have \
                 DigestAuthenticationProvider.superDigest set){}",
                key_note()
            ),
            _ => format!("{self}: {error}"),
        })
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "server.{} ({})", self.id, self.address)
    }
}
