//! Reads the quota of the mount's root, for statfs(2).

use bytes::Bytes;
use znodefs_client::Operations;
use znodefs_common::subtree::quota::{Amounts, LIMITS, QUOTAS, USAGE};
use znodefs_wire::ErrorCode::{NoAuth, NoNode};

use super::{NO_WATCH, Tree};
use crate::failure::Unless;

/// The data of the znodes with the limits and the usage of a quota, if there is one.
pub(super) type QuotaData = Option<[Bytes; 2]>;

impl Tree {
    /// Returns the limits and the usage of a quota on the root, as the servers have last reported them.
    pub(crate) async fn quota(&self) -> Option<[Amounts; 2]> {
        let chroot = Some(self.service.chroot()).filter(|chroot| !chroot.is_empty())?;
        let root = self.at_real_root();
        let paths = [LIMITS, USAGE].map(|name| format!("{QUOTAS}{chroot}/{name}"));
        let asked = async {
            let [limits, usage] = paths.each_ref().map(|path| root.get_data(path, NO_WATCH));
            let both = async { Ok::<_, znodefs_client::Error>([limits.await?, usage.await?]) };
            let both = both.await.unless(NoNode).unless(NoAuth)?.flatten();
            // A copy does not keep the network's buffer alive.
            let copy = |data: Option<Bytes>| Bytes::copy_from_slice(&data.unwrap_or_default());
            *self.shared.quota.lock() = both.map(|both| both.map(|(data, _)| copy(data)));
            Ok(())
        };
        // Without an answer, the last figures stay.
        let _ = self.or_known(asked, |_| Some(())).await;
        let last = self.shared.quota.lock().clone()?;
        Some(last.map(|data| Amounts::parse(&data)))
    }
}
