//! Reads the quota of the mount's root, for statfs(2).

use znodefs_client::Operations;
use znodefs_common::subtree::quota::{Amounts, LIMITS, QUOTAS, USAGE};

use super::{NO_WATCH, Tree};

impl Tree {
    /// Returns the limits and the usage of a quota on the root, if the servers report one.
    pub(crate) async fn quota(&self) -> Option<[Amounts; 2]> {
        let chroot = Some(self.service.chroot()).filter(|chroot| !chroot.is_empty())?;
        let root = self.at_real_root();
        let paths = [LIMITS, USAGE].map(|name| format!("{QUOTAS}{chroot}/{name}"));
        let asked = async {
            let [limits, usage] = paths.each_ref().map(|path| root.get_data(path, NO_WATCH));
            let both = [limits.await?, usage.await?];
            Ok(Some(both.map(|(data, _)| Amounts::parse(&data.unwrap_or_default()))))
        };
        self.or_known(asked, |_| Some(None)).await.ok()?
    }
}
