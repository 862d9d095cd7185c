//! The session with the running ensemble into which a backup is restored.

use znodefs_client::{Client, ClientOptions, ConnectString, Error, Operations};
use znodefs_common::connection::ClientConfig;
use znodefs_common::subtree::has_role;

use super::RestoreArguments;
use crate::error::tool::ToolError;

/// The ensemble to restore into.
pub(crate) struct RestoreTarget {
    pub servers: ConnectString,
    options: ClientOptions,
    /// Whether to reset and delete existing znodes.
    pub replace: bool,
    /// Whether to restore even if that gives hosts access that the saved ACLs deny.
    pub force: bool,
}

impl RestoreTarget {
    /// Finds the servers and the identity as `znode` does, except that no server is the default.
    pub(super) fn new(arguments: &RestoreArguments) -> Result<RestoreTarget, ToolError> {
        fn usage(reason: impl ToString) -> ToolError {
            ToolError::Usage(reason.to_string())
        }
        let given = arguments.servers.clone().or_else(|| std::env::var("ZNODE_SERVERS").ok());
        let given = given.map(|text| text.parse::<ConnectString>()).transpose().map_err(usage)?;
        let mut connection = arguments.connection.clone();
        let servers = ClientConfig::find().map_err(usage)?.apply(given, &mut connection.files);
        let servers = servers.ok_or_else(|| usage("--path needs --servers, or a client.conf"))?;
        let tls = connection.files.load_tls().map_err(usage)?;
        let options = connection.client_options(tls).map_err(usage)?;
        Ok(RestoreTarget { servers, options, replace: arguments.replace, force: arguments.force })
    }
}

/// Calls `work` with a session of the ensemble.
pub(super) fn with_client(
    target: &RestoreTarget,
    work: impl AsyncFnOnce(&Client) -> Result<(), ToolError>,
) -> Result<(), ToolError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| ToolError::Failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(async {
        let client = Client::connect(&target.servers, target.options.clone()).await?;
        let restored = work(&client).await;
        let closed = client.close().await;
        restored.and(closed.map_err(ToolError::from))
    })
}

/// Returns whether the servers know the client by an identity of this scheme.
pub(super) async fn has_scheme(client: &Client, scheme: &str) -> Result<bool, Error> {
    Ok(client.who_am_i().await?.iter().any(|identity| identity.scheme == scheme))
}

/// Returns what to append to the message of a missing permission.
pub(super) fn permission_hint(client: &Client) -> String {
    let hint = if has_role(client.tls()) {
        "restore as an administrator, or see 'znode access'"
    } else {
        "add --credentials"
    };
    format!(" ({hint}){}", client.tls().map_or("", |tls| tls.origin_note()))
}
