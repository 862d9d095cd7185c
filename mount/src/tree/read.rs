//! Reads znodes with as few requests as possible. Data that is already known for the same version
//! is not requested again, and independent requests are sent together.

use fuser::Errno;
use znodefs_client::{Error, Operations};
use znodefs_mount_core::rename::{LENGTH_MAX, MovedZnode, ZNODES_MAX};
use znodefs_mount_core::znode::{Content, Znode};
use znodefs_wire::ErrorCode::{NoAuth, NoNode};
use znodefs_wire::{Acl, Stat, path};

use super::{NO_WATCH, Target, Tree};
use crate::failure::{Result, Unless, require};

impl Tree {
    /// Reads a znode, or returns `None` if it does not exist. The ACL of `known` is reused if the
    /// stat shows the same czxid and `aversion`.
    pub(crate) async fn fetch(&self, path: &str, known: Option<&Znode>) -> Result<Option<Znode>> {
        let with_acl = || async { self.get_acl(path).await.map(|(acl, stat)| (stat, Some(acl))) };
        let is_denied = |error: &Error| error.code() == Some(NoAuth);
        // For an unknown znode, `getACL` returns both the stat and the ACL. For a known one,
        // `exists` is enough unless the ACL has changed.
        let found = match known {
            None => match with_acl().await {
                // Without permission to read the ACL, nothing is permitted.
                Err(error) if is_denied(&error) => {
                    self.stat(path, NO_WATCH).await.map(|stat| (stat, Some(Vec::new())))
                }
                found => found,
            },
            Some(_) => match self.stat(path, NO_WATCH).await {
                // ZooKeeper 3.9 and newer return the stat only to readers. Clients that may change
                // the ACL get it with the ACL, which they need to undo a chmod to 0.
                Err(error) if is_denied(&error) => with_acl().await,
                // The ACL has changed. Use the stat from the same `getACL` reply, since the
                // metadata in an ACL refers to the znode's version.
                Ok(stat) if !has_same_acl(&stat, known) => match with_acl().await {
                    Err(error) if is_denied(&error) => Ok((stat, Some(Vec::new()))),
                    found => found,
                },
                stat => stat.map(|stat| (stat, None)),
            },
        };
        let Some((stat, acl)) = found.unless(NoNode)? else { return Ok(None) };
        self.complete(path, stat, None, known, acl).await
    }

    /// Reads a znode's data. Fails with `NoNode` if another znode has taken its path.
    pub(crate) async fn content_of(&self, target: &Target) -> Result<Content> {
        let content = Content::from(self.get_data(&target.path, NO_WATCH).await?);
        if target.is(&content.stat) { Ok(content) } else { Err(target.missing()) }
    }

    /// Determines what a stat does not contain: the ACL, and whether empty data is null.
    pub(crate) async fn complete(
        &self,
        path: &str,
        stat: Stat,
        null_data: Option<bool>,
        known: Option<&Znode>,
        acl: Option<Vec<Acl>>,
    ) -> Result<Option<Znode>> {
        let (mut znode, has_acl) = inherit(stat, known);
        znode.null_data = null_data.or(znode.null_data);
        match acl {
            _ if has_acl => {}
            Some(acl) => znode.acl = acl.into(),
            None if self.read_acl(path, &mut znode).await? => {}
            None => return Ok(None),
        }
        if self.counts_as_null(&znode) {
            znode.null_data = Some(true);
        }

        if znode.is_ambiguous() {
            let read = self.get_data(path, NO_WATCH).await.unless(NoAuth).unless(NoNode)?;
            let Some(read) = read else { return Ok(None) };
            // An empty znode that the mount may not read is shown as a file.
            let (is_null, now) = read.map_or((false, stat), |(data, now)| (data.is_none(), now));
            znode.null_data = Some(is_null);
            znode.stat = now;
            // The znode or its ACL may have been replaced between the two replies. Do not mix the
            // old ACL with the new stat.
            let is_replaced = (now.czxid, now.aversion) != (stat.czxid, stat.aversion);
            if is_replaced && !self.read_acl(path, &mut znode).await? {
                return Ok(None);
            }
        }
        Ok(Some(znode))
    }

    /// Returns whether a znode with its ACL is a directory because of `empty=dir`.
    pub(super) fn counts_as_null(&self, znode: &Znode) -> bool {
        self.options.empty_is_directory && znode.is_blank_and_foreign()
    }

    /// Reads the ACL into `znode`, and returns whether the znode exists. Without permission to read
    /// the ACL, nothing is permitted.
    async fn read_acl(&self, path: &str, znode: &mut Znode) -> Result<bool> {
        let read = self.get_acl(path).await.unless(NoAuth).unless(NoNode)?;
        let exists = read.is_some();
        znode.acl = read.flatten().map(|(acl, _)| acl.into()).unwrap_or_default();
        Ok(exists)
    }

    /// Returns whether a znode has the file `@data`, which it has unless its data is null.
    pub(crate) async fn has_data(&self, path: &str, znode: &mut Znode) -> Result<bool> {
        if znode.stat.data_length == 0 && znode.null_data.is_none() {
            let read = self.get_data(path, NO_WATCH).await.unless(NoAuth)?;
            znode.null_data = Some(read.is_some_and(|(data, _)| data.is_none()));
        }
        Ok(znode.null_data != Some(true))
    }

    /// Requests a stat: `None` if the znode does not exist, an empty one if its ACL hides it.
    pub(crate) fn probe(&self, path: &str) -> impl Future<Output = Result<Option<Stat>>> + use<> {
        let stat = self.stat(path, NO_WATCH);
        async { Ok(stat.await.unless(NoAuth).unless(NoNode)?.map(Option::unwrap_or_default)) }
    }

    /// Like [`Tree::fetch`] for many znodes, without following them. One that the mount may not
    /// read has no ACL.
    pub(crate) async fn classify(&self, paths: &[&str]) -> Result<Vec<Option<Znode>>> {
        let described = self.describe(paths).await?;
        let described: Vec<_> =
            described.iter().map(|description| self.described(description)).collect();
        let withheld = paths.iter().zip(&described).filter(|(_, described)| described.is_none());
        let withheld: Vec<_> = withheld.map(|(path, _)| *path).collect();
        let mut asked = self.unfollowed().classify_each(&withheld).await?.into_iter();
        Ok(described.into_iter().map(|znode| znode.or_else(|| asked.next()).flatten()).collect())
    }

    /// Like [`Tree::classify`], with standard requests.
    async fn classify_each(&self, paths: &[&str]) -> Result<Vec<Option<Znode>>> {
        // Use `getACL`: only the ACL distinguishes a symbolic link from a file, and the reply
        // includes the stat.
        let acls: Vec<_> = paths.iter().map(|path| self.get_acl(path)).collect();
        let mut stats = Vec::new();
        for (path, acl) in paths.iter().zip(acls) {
            let read = acl.await.unless(NoNode).unless(NoAuth)?;
            stats.push(read.ok_or_else(|| self.probe(path)));
        }

        // A stat does not tell empty data from null, so read the data of the ambiguous znodes.
        let mut found = Vec::new();
        let mut values = Vec::new();
        for (index, (path, stat)) in paths.iter().zip(stats).enumerate() {
            let read = match stat {
                Ok(read) => read,
                Err(probe) => probe.await?.map(|stat| (Vec::new(), stat)),
            };
            let znode = read.map(|(acl, stat)| {
                let (znode, _) = inherit(stat, None);
                Znode { acl: acl.into(), ..znode }
            });
            if znode.as_ref().is_some_and(Znode::is_ambiguous) {
                values.push((index, self.get_data(path, NO_WATCH)));
            }
            found.push(znode);
        }
        for (index, value) in values {
            let read = value.await.unless(NoAuth).unless(NoNode)?;
            found[index] = found[index].take().zip(read).map(|(znode, read)| Znode {
                null_data: read.map(|(data, _)| data.is_none()),
                ..znode
            });
        }

        for znode in found.iter_mut().flatten().filter(|znode| self.counts_as_null(znode)) {
            znode.null_data = Some(true);
        }
        Ok(found)
    }

    /// Reads a znode and, if `is_recursive`, everything below it, parents first. Returns `None` if
    /// one below it was deleted meanwhile, and fails with `EXDEV` if it is too large for a rename.
    pub(crate) async fn read_subtree(
        &self,
        root: &str,
        is_recursive: bool,
    ) -> Result<Option<Vec<MovedZnode>>> {
        let mut sources = Vec::new();
        let mut level = vec![root.to_string()];
        let mut length = 0;
        while !level.is_empty() {
            require(sources.len() + level.len() <= ZNODES_MAX, Errno::EXDEV)?;
            let ask = |path: String| {
                let data = self.get_data(&path, NO_WATCH);
                let acl = self.get_acl(&path);
                let children = is_recursive.then(|| self.get_children(&path, NO_WATCH));
                async move {
                    let (data, stat) = data.await?;
                    let (acl, _) = acl.await?;
                    let znode = Znode { stat, acl: acl.as_slice().into(), null_data: None };
                    let data = if self.counts_as_null(&znode) { None } else { data };
                    let (names, _) = match children {
                        Some(children) => children.await?,
                        None => Default::default(),
                    };
                    Ok::<_, Error>((
                        MovedZnode { path, data, stat, rounding: Default::default(), acl },
                        names,
                    ))
                }
            };

            // Collect first, so that the requests of a whole level are pipelined.
            for answer in level.drain(..).map(ask).collect::<Vec<_>>() {
                let (source, names) = match answer.await.unless(NoNode)? {
                    Some(answer) => answer,
                    None if sources.is_empty() => return Err(Errno::ENOENT.into()),
                    None => return Ok(None),
                };
                level.extend(names.iter().map(|name| path::join(&source.path, name)));
                length += source.stat.data_length.max(0) as usize + source.path.len();
                require(length <= LENGTH_MAX || sources.is_empty(), Errno::EXDEV)?;
                sources.push(source);
            }
        }
        Ok(Some(sources))
    }
}

/// Returns whether the ACL of `known` is still valid for a znode with this stat.
fn has_same_acl(stat: &Stat, known: Option<&Znode>) -> bool {
    known
        .is_some_and(|known| known.stat.czxid == stat.czxid && known.stat.aversion == stat.aversion)
}

/// Builds a znode from a new stat and the parts of `known` that are still valid. Also returns
/// whether the known ACL was valid.
fn inherit(stat: Stat, known: Option<&Znode>) -> (Znode, bool) {
    let known = known.filter(|known| known.stat.czxid == stat.czxid);
    let acl = known.filter(|known| known.stat.aversion == stat.aversion).map(|known| &known.acl);
    let same_data = known.filter(|known| known.stat.mzxid == stat.mzxid);
    let null_data = if stat.data_length > 0 {
        Some(false)
    } else {
        same_data.and_then(|known| known.null_data)
    };
    (Znode { stat, acl: acl.cloned().unwrap_or_default(), null_data }, acl.is_some())
}
