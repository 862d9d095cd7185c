//! Moves a file's data into a new sequential, ephemeral or TTL znode, in one transaction that also
//! deletes the file.

use fuser::Errno;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::rename::MovedZnode;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::{CreateMode, Request, Stat, Zxid};

use super::{explain_ttl, unknown_outcome};
use crate::failure::{Failure, Result};
use crate::tree::{NO_WATCH, Target, Tree};

impl Tree {
    /// Moves a file into a new znode. With `replaces`, first deletes the znode at that path.
    /// Returns the new path and stat; `None` if another client has removed the znode before they
    /// were known.
    pub(crate) async fn create_from(
        &self,
        source: &MovedZnode,
        new: &CreateRequest<'_>,
        replaces: bool,
        targets: &[Target],
    ) -> Result<Option<(String, Stat)>> {
        let mode = CreateMode::from_flags(new.flags).unwrap_or(CreateMode::Persistent);
        let mut requests = Vec::new();
        if replaces {
            requests.push(Request::Delete { path: new.path, version: -1 });
        }
        requests.push(Request::Create(new.clone()));
        requests.push(Request::Delete { path: &source.path, version: source.stat.version });
        let created = match self.once(&requests, targets).await {
            Ok(Some(applied)) => match self.find_created(new, mode, applied).await {
                Err(failure) if failure.errno() == Errno::ESTALE => Ok(None),
                found => found.map(Some),
            },
            Ok(None) => Box::pin(self.create_from_unmarked(source, new, &requests, targets)).await,
            Err(failure) => Err(failure),
        };
        created.map_err(|failure| match failure {
            Failure::Server(Error::RequestTooLarge { .. }) => Errno::EXDEV.into(),
            failure => explain_ttl(new, failure),
        })
    }

    /// The multi deletes the source, so it cannot be applied twice.
    async fn create_from_unmarked(
        &self,
        source: &MovedZnode,
        new: &CreateRequest<'_>,
        requests: &[Request<'_>],
        targets: &[Target],
    ) -> Result<Option<(String, Stat)>> {
        let is_sequential =
            CreateMode::from_flags(new.flags).is_some_and(|mode| mode.is_sequential());
        let before = self.service.last_zxid();
        let send = || async { self.multi(requests.to_vec()).await.map(|(zxid, _)| zxid) };
        let check = || async move {
            self.sync(&source.path).await?;
            let left = self.exists(&source.path, NO_WATCH).await?;
            if left.is_some_and(|stat| stat.czxid == source.stat.czxid) {
                return Ok(None);
            }
            // Another client may have removed the source instead.
            let fits = |found: &Stat| found.data_length == source.stat.data_length;
            let found = self.find_since(new.path, is_sequential, before, fits).await?;
            found.map(|(_, stat)| Some(stat.czxid)).ok_or_else(|| unknown_outcome(new.path))
        };

        let (result, _) = self.resolve(targets, send, check).await;
        let zxid = result?;
        self.find_since(new.path, is_sequential, Zxid(zxid.0 - 1), |stat| stat.czxid == zxid).await
    }
}
