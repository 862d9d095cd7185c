//! Credentials with which `znoded backup` authenticates to an admin server.

use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use znodefs_client::credential::Credential;

use crate::error::tool::ToolError;

/// The advice for ensembles without an admin server or a password, such as generated ones.
pub(crate) const LOCAL_BACKUP: &str =
    "on a replica, `znoded backup /etc/znodefs/zoo.cfg FILE` needs no admin server or password";

/// Arguments for credentials.
#[derive(Debug, Default, Args)]
pub(crate) struct CredentialArguments {
    /// Authenticate to a running ensemble, for example with digest:user:password (visible to other
    /// users of this machine; prefer --credentials)
    #[arg(long = "auth", value_name = "SCHEME:CREDENTIAL")]
    auth: Vec<Credential>,

    /// Read credentials from FILE, one SCHEME:CREDENTIAL per line; # starts a comment
    #[arg(long, value_name = "FILE")]
    credentials: Option<PathBuf>,
}

impl CredentialArguments {
    /// Returns the first `user:password` of the scheme `digest`. Those of the file come last.
    pub(crate) fn digest(&self) -> Result<Bytes, ToolError> {
        let mut all = self.auth.clone();
        if let Some(path) = &self.credentials {
            let read = Credential::read_file(path);
            all.extend(read.map_err(|error| ToolError::Usage(error.to_string()))?);
        }
        let digest = all.iter().map(Credential::to_auth).find(|(scheme, _)| scheme == "digest");
        digest.map(|(_, credential)| credential).ok_or_else(|| {
            let reason = "the admin server requires authentication: add --credentials FILE with a line digest:USER:PASSWORD";
            ToolError::Usage(format!("{reason}; {LOCAL_BACKUP}"))
        })
    }
}
