//! The session with the running ensemble into which a backup is restored.

use znodefs::client::{Client, ClientOptions, ConnectString, Error};
use znodefs::connection::ClientConfig;

use super::RestoreArguments;
use crate::tools::error::ToolError;

/// The ensemble to restore into.
pub(crate) struct RestoreTarget {
    pub servers: ConnectString,
    options: ClientOptions,
    /// Whether to reset and delete existing znodes.
    pub replace: bool,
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
        Ok(RestoreTarget { servers, options, replace: arguments.replace })
    }
}

/// Calls `work` with a session of the ensemble.
pub(super) fn with_client<T>(
    target: &RestoreTarget,
    work: impl AsyncFnOnce(&Client) -> Result<T, ToolError>,
) -> Result<T, ToolError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| ToolError::Failed(format!("cannot start the async runtime: {error}")))?;
    runtime.block_on(async {
        let connected = Client::connect(&target.servers, target.options.clone()).await;
        let client = connected.map_err(|error| failed(&error))?;
        let restored = work(&client).await;
        let closed = client.close().await;
        let summary = restored?;
        closed.map_err(|error| failed(&error))?;
        Ok(summary)
    })
}

fn failed(error: &Error) -> ToolError {
    ToolError::Failed(error.to_string())
}
