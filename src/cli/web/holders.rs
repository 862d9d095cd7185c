//! Finds the holders of one file or lock directory for its page, without a search of the tree.

use serde_json::{Value, json};
use znodefs_client::recipe::lock_directory::HOLDER;
use znodefs_client::{Client, Error, Operations, PendingResponse};
use znodefs_common::subtree::absolute;
use znodefs_wire::{ErrorCode, Request, SessionId, Stat, path};

use crate::cli::tree::locks::{self, place::queue_of_file};

/// The number of holders of a shared lock that are named.
const NAMED_MAX: usize = 10;

/// A client without its chroot, since the queues of file locks are outside any.
struct AtRealRoot<'a>(&'a Client);

impl Operations for AtRealRoot<'_> {
    type Pending = PendingResponse;

    fn submit(&self, request: &Request<'_>) -> PendingResponse {
        self.0.submit_absolute(request)
    }

    fn session_id(&self) -> SessionId {
        self.0.session_id()
    }
}

/// Counts what is missing or may not be read as empty.
fn or_nothing<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    match result {
        Err(error) if matches!(error.code(), Some(ErrorCode::NoNode | ErrorCode::NoAuth)) => {
            Ok(T::default())
        }
        result => result,
    }
}

/// Returns the first holders, and the numbers of further holders and of waiters.
pub async fn of(client: &Client, path: &str, stat: &Stat) -> Result<Value, Error> {
    let (lock, root) = (absolute(client.chroot(), path), AtRealRoot(client));
    let queue = queue_of_file(None, &lock);
    let names = or_nothing(root.get_children(&queue, false).await.map(|(names, _)| names))?;
    let (holders, waiters): (Vec<_>, Vec<_>) =
        locks::in_order(names.iter()).into_iter().partition(|(_, holds)| *holds);

    let named = holders.iter().take(NAMED_MAX);
    let mut candidates: Vec<_> = named.map(|(holder, _)| path::join(&queue, holder.name)).collect();
    if stat.ephemeral_owner.0 != 0 {
        candidates.push(lock.clone());
    } else if stat.num_children > 0 {
        candidates.push(path::join(&lock, HOLDER));
    }
    let claims = locks::read_claims(&root, candidates).await;
    let claims = or_nothing(claims.map_err(|(_, error)| error))?;
    let rows = claims.iter().filter(|claim| claim.path == lock).map(|claim| claim.row(path));
    Ok(json!({
        "holders": rows.collect::<Vec<_>>(),
        "others": holders.len().saturating_sub(NAMED_MAX),
        "waiters": waiters.len(),
    }))
}
