//! Plans the system calls that replay remote changes on the mountpoint, and answers the requests
//! that they cause. These replies come from memory and never wait for a server.
//!
//! Each request is compared with the inode table when it arrives, so a late command cannot affect a
//! newer znode.

use fuser::{Errno, FileType};
use znodefs::{Zxid, path};

use super::KernelView;
use super::announced::{AnnouncedKind, Child};
use super::echo::ZnodeChangeKind;
use super::inode_table::{Inode, InodeView, Presence, ROOT, Znode};
use super::remote_changes::PendingChange;
use crate::naming;
use crate::replay::{ReplayAction, ReplayCommand};

/// The intended effect of a pending command.
#[derive(Clone, Debug)]
pub(crate) enum Intent {
    /// The znode appears with this name.
    Appear(InodeView, Box<str>, Znode),
    /// Its data was set.
    Modify(InodeView, Box<str>, Znode),
    /// The name disappears. Contains the inode number once it is known. With `lives_on` the znode
    /// still exists but is shown as something else.
    Vanish { view: InodeView, inode: Option<u64>, path: Box<str>, lives_on: bool },
}

/// A command with the information to answer its requests.
#[derive(Debug)]
pub(crate) struct ReplayStep {
    /// The inode of the directory.
    pub parent: u64,
    /// The command for the helper.
    pub command: ReplayCommand,
    /// The intent for the request handlers.
    pub intent: Intent,
}

impl KernelView {
    /// The known state of a znode to replay, and whether its `@data` is visible.
    pub(crate) fn known_to_replay(&self, znode: &str) -> (Option<Znode>, bool) {
        let known = self.inodes.at_path(znode).next().map(|inode| inode.znode.clone());
        (known, self.inodes.at_path(znode).any(|inode| inode.view.is_directory()))
    }

    /// Returns the steps that update the kernel after a change of a znode.
    pub(crate) fn plan(
        &self,
        znode: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
    ) -> Vec<ReplayStep> {
        let mut steps = Vec::new();
        let inodes = &self.inodes;
        let (reported, missed) = (self.announced.child(znode), self.announced.missed_of(znode));
        let name = path::name(znode);
        let parents = path::parent(znode).into_iter().flat_map(|parent| inodes.at_path(parent));
        for directory in parents.filter(|inode| inode.view.is_directory()) {
            let Some(shown_path) = inodes.shown_path(directory.number) else { continue };
            let Some(shown) = naming::file_name(name, directory.number == ROOT) else { continue };
            if self.is_hidden(&directory.path, name) {
                continue;
            }
            let parent = directory.number;
            let mut place =
                ReplayDirectory { parent, shown_path, znode, reported, missed, steps: &mut steps };
            let as_directory = format!("{shown}@dir");
            let view = inodes.find(directory.number, &as_directory);
            if let Some(known) = view
                && now.is_none_or(|now| now.stat.czxid != known.czxid())
            {
                place.vanish(&as_directory, InodeView::AsDirectory, Some(known.number), false);
            }
            place.follow(&shown, remote, now, inodes.find(directory.number, &shown));
        }
        for directory in inodes.at_path(znode).filter(|inode| inode.view.is_directory()) {
            let Some(shown_path) = inodes.shown_path(directory.number) else { continue };
            let same =
                |now: &&Znode| directory.number == ROOT || now.stat.czxid == directory.czxid();
            let Some(now) = now.filter(same) else { continue };
            let parent = directory.number;
            let mut place =
                ReplayDirectory { parent, shown_path, znode, reported, missed, steps: &mut steps };
            place.follow_data(remote, now, directory, inodes.find(directory.number, naming::DATA));
        }
        steps
    }

    /// Starts to answer the requests of a step.
    pub(crate) fn begin_step(&mut self, step: &ReplayStep) {
        let key = (step.parent, step.command.name.as_str().into());
        self.intents.insert(key, step.intent.clone());
    }

    pub(crate) fn end_step(&mut self, step: &ReplayStep) {
        self.intents.remove(&(step.parent, step.command.name.as_str().into()));
    }

    fn intent(&self, parent: u64, name: &str) -> Option<Intent> {
        self.intents.get(&(parent, name.into())).cloned()
    }

    /// `LOOKUP` by the helper.
    ///
    /// # Errors
    /// `ENOENT` for a name that is about to be created or that the kernel does not know.
    pub(crate) fn replayed_lookup(&mut self, parent: u64, name: &str) -> Result<&Inode, Errno> {
        let intent = self.intent(parent, name);
        let known = self.inodes.find(parent, name).map(|known| {
            let view = known.view;
            (view, known.path.clone(), known.znode.clone())
        });
        match (intent, known) {
            // The helper is about to create it.
            (Some(Intent::Appear(..)), _) => Err(Errno::ENOENT),
            (Some(Intent::Modify(view, path, znode)), Some((known_view, _, known))) => {
                let is_newer = known.stat.czxid != znode.stat.czxid || known_view != view;
                let znode =
                    if is_newer || known.stat.mzxid > znode.stat.mzxid { known } else { znode };
                Ok(self.look_up(parent, name, known_view, &path, znode))
            }
            (_, Some((view, path, znode))) => Ok(self.look_up(parent, name, view, &path, znode)),
            (Some(Intent::Modify(view, path, znode)), None) => {
                Ok(self.look_up(parent, name, view, &path, znode))
            }
            // The kernel may have forgotten a name whose watchers must be notified.
            (Some(Intent::Vanish { view, path, lives_on, .. }), None) => {
                let znode = Znode { stat: Default::default(), acl: [].into(), null_data: None };
                let number = self.look_up(parent, name, view, &path, znode).number;
                let intent = Intent::Vanish { view, path, inode: Some(number), lives_on };
                self.intents.insert((parent, name.into()), intent);
                self.inodes.get(number).ok_or(Errno::ENOENT)
            }
            (None, None) => Err(Errno::ENOENT),
        }
    }

    /// `CREATE`, `MKDIR` and `SYMLINK` by the helper.
    ///
    /// # Errors
    /// `EBUSY` if the kernel knows a newer znode.
    pub(crate) fn replayed_creation(
        &mut self,
        parent: u64,
        name: &str,
        kind: FileType,
    ) -> Result<&Inode, Errno> {
        let Some(Intent::Appear(view, path, znode)) = self.intent(parent, name) else {
            return Err(Errno::EBUSY);
        };
        let alive = self.inodes.get(parent).is_some_and(|parent| parent.presence == Presence::Live);
        let is_newer = self.inodes.find(parent, name).is_some_and(|known| {
            known.czxid() > znode.stat.czxid
                || known.czxid() == znode.stat.czxid && known.view != view
        });
        if !alive || is_newer || view.file_type() != kind {
            return Err(Errno::EBUSY);
        }
        Ok(self.look_up(parent, name, view, &path, znode))
    }

    /// `UNLINK` and `RMDIR` by the helper. A znode newer than the deleted one stays.
    ///
    /// # Errors
    /// `EBUSY`, which makes the kernel keep the name.
    pub(crate) fn replayed_removal(&mut self, parent: u64, name: &str) -> Result<(), Errno> {
        let Some(Intent::Vanish { inode: Some(meant), lives_on, .. }) = self.intent(parent, name)
        else {
            return Err(Errno::EBUSY);
        };
        match self.inodes.find(parent, name) {
            Some(inode) if inode.number == meant => {
                self.inodes.vanish(meant, lives_on);
                Ok(())
            }
            Some(_) => Err(Errno::EBUSY),
            None => Ok(()),
        }
    }

    /// `GETATTR` and `SETATTR` by the helper, which change nothing. The kernel may take the length
    /// from the reply, so it must be that of the reported value.
    pub(crate) fn replayed_attributes(&mut self, number: u64) -> Option<&Inode> {
        let inode = self.inodes.get(number)?;
        if let Some(Intent::Modify(_, _, znode)) = self.intent(inode.parent, &inode.name)
            && inode.czxid() == znode.stat.czxid
            && inode.znode.stat.mzxid < znode.stat.mzxid
        {
            return self.inodes.update(number, Some(znode));
        }
        self.inodes.get(number)
    }
}

/// A directory for which steps are planned.
struct ReplayDirectory<'a> {
    parent: u64,
    shown_path: String,
    znode: &'a str,
    /// The reported state of the znode.
    reported: Option<Child>,
    /// The transaction up to which its changes were reported, if some may have been missed.
    missed: Option<Zxid>,
    steps: &'a mut Vec<ReplayStep>,
}

impl ReplayDirectory<'_> {
    /// Plans steps for a change of a znode under its own name.
    fn follow(
        &mut self,
        shown: &str,
        remote: &PendingChange,
        now: Option<&Znode>,
        known: Option<&Inode>,
    ) {
        let reported_view = self.reported.map_or(InodeView::File, |reported| reported.kind.view());
        let Some(now) = now else {
            let is_compared = remote.compared.or(self.missed).is_some();
            let is_deleted = is_compared || remote.last == Some(ZnodeChangeKind::Deleted);
            // The znode was created again after the answer. Its deletion would have its own event.
            let is_newer = known.zip(remote.zxid).is_some_and(|(known, zxid)| known.czxid() > zxid);
            if is_newer && !is_compared {
                return;
            }
            if known.is_some() || remote.was_there || self.reported.is_some() && is_deleted {
                let view = known.map_or(reported_view, |known| known.view);
                self.vanish(shown, view, known.map(|known| known.number), false);
            }
            return;
        };
        let view = now.view(known);
        let compared = remote.compared.or_else(|| self.missed_creation(remote, now));
        if let Some(reported_up_to) = compared {
            return self.follow_compared(shown, (now, view), known, reported_up_to);
        }
        let was_created = remote.last == Some(ZnodeChangeKind::Created);
        // A znode newer than all events was created here, or its event is still to come.
        let is_newer = remote.zxid.is_some_and(|zxid| now.stat.czxid > zxid);
        match known {
            Some(known) if known.czxid() != now.stat.czxid || known.view != view => {
                let lives_on = known.czxid() == now.stat.czxid;
                self.vanish(shown, known.view, Some(known.number), lives_on);
                self.appear(shown, view, now);
            }
            _ if remote.is_announced => self.appear(shown, view, now),
            None if remote.last == Some(ZnodeChangeKind::Deleted) && remote.was_there => {
                self.vanish(shown, reported_view, None, false);
            }
            _ if was_created && !is_newer => {
                if known.is_none() && remote.was_there {
                    self.vanish(shown, reported_view, None, false);
                }
                self.appear(shown, view, now);
            }
            // The kernel has forgotten the file that has become a directory, or has looked it up
            // since.
            _ if view.is_directory()
                && self.reported.is_some_and(|reported| {
                    (reported.kind, reported.czxid) == (AnnouncedKind::File, now.stat.czxid)
                }) =>
            {
                if known.is_none() {
                    self.vanish(shown, reported_view, None, false);
                }
                self.appear(shown, view, now);
            }
            _ if remote.is_changed && view == InodeView::File && !is_newer => {
                self.modify(shown, InodeView::File, now);
            }
            _ => {}
        }
    }

    /// If the creation of a znode was missed, returns the transaction up to which everything was
    /// reported.
    fn missed_creation(&self, remote: &PendingChange, now: &Znode) -> Option<Zxid> {
        let reported_up_to = self.missed?;
        let is_new = match self.reported {
            Some(reported) => reported.was_replaced(&now.stat, reported_up_to),
            None => remote.last.is_none() && now.stat.czxid > reported_up_to,
        };
        is_new.then_some(reported_up_to)
    }

    /// Plans steps for a difference found by a comparison.
    fn follow_compared(
        &mut self,
        shown: &str,
        (now, view): (&Znode, InodeView),
        known: Option<&Inode>,
        reported_up_to: Zxid,
    ) {
        let Some(reported) = self.reported else {
            if now.stat.czxid > reported_up_to || known.is_none_or(|known| known.view != view) {
                self.appear(shown, view, now);
            } else if now.stat.mzxid > reported_up_to && view == InodeView::File {
                self.modify(shown, view, now);
            }
            return;
        };
        let was_replaced = reported.was_replaced(&now.stat, reported_up_to);
        let is_other_kind = reported.kind != AnnouncedKind::Unknown
            && reported.kind != AnnouncedKind::of(view.is_directory());
        if was_replaced || is_other_kind {
            let has_current =
                known.is_some_and(|known| known.czxid() == now.stat.czxid && known.view == view);
            // A process may already use the directory, so it is not removed only for an event.
            if has_current && view.is_directory() {
                return;
            }
            let old_view = known.map_or(reported.kind.view(), |known| known.view);
            let lives_on = !was_replaced || has_current;
            self.vanish(shown, old_view, known.map(|known| known.number), lives_on);
            self.appear(shown, view, now);
        } else if reported.was_set(&now.stat, reported_up_to) && view == InodeView::File {
            self.modify(shown, view, now);
        }
    }

    /// Plans steps for a change of the data of a directory.
    fn follow_data(
        &mut self,
        remote: &PendingChange,
        now: &Znode,
        directory: &Inode,
        known: Option<&Inode>,
    ) {
        let was_set = remote.compared.is_some_and(|reported_up_to| match self.reported {
            Some(reported) => reported.was_set(&now.stat, reported_up_to),
            None => now.stat.mzxid > reported_up_to,
        });
        let has_data = now.null_data != Some(true);
        let had_data = known.is_some() || directory.znode.stat.data_length > 0;
        match (had_data, has_data) {
            (true, false) => {
                self.vanish(naming::DATA, InodeView::Data, known.map(|known| known.number), false);
            }
            _ if !remote.is_changed && !was_set => {}
            (true, true) => self.modify(naming::DATA, InodeView::Data, now),
            (false, true) if now.stat.data_length > 0 => {
                self.appear(naming::DATA, InodeView::Data, now)
            }
            (false, _) => {}
        }
    }

    fn appear(&mut self, name: &str, view: InodeView, now: &Znode) {
        let action = match view.file_type() {
            FileType::Directory => ReplayAction::CreateDirectory,
            FileType::Symlink => ReplayAction::CreateLink,
            _ => ReplayAction::CreateFile { is_empty: now.stat.data_length == 0 },
        };
        self.step(name, action, Intent::Appear(view, self.znode.into(), now.clone()));
    }

    fn modify(&mut self, name: &str, view: InodeView, now: &Znode) {
        let intent = Intent::Modify(view, self.znode.into(), now.clone());
        self.step(name, ReplayAction::Modify, intent);
    }

    fn vanish(&mut self, name: &str, view: InodeView, inode: Option<u64>, lives_on: bool) {
        let action =
            if view.is_directory() { ReplayAction::RemoveDirectory } else { ReplayAction::Unlink };
        let intent = Intent::Vanish { view, inode, path: self.znode.into(), lives_on };
        self.step(name, action, intent);
    }

    fn step(&mut self, name: &str, action: ReplayAction, intent: Intent) {
        let directory = self.shown_path.clone();
        let command = ReplayCommand { directory, name: name.into(), action };
        self.steps.push(ReplayStep { parent: self.parent, command, intent });
    }
}
