//! Plans the system calls that repeat a remote change on the mountpoint. No I/O.

use fuser::FileType;
use znodefs::{Zxid, path};

use crate::cache::announced::{AnnouncedKind, Child};
use crate::cache::echo::ZnodeChangeKind;
use crate::cache::remote_changes::PendingChange;
use crate::cache::{Inode, KernelView};
use crate::kernel::{ReplayAction, ReplayCommand};
use crate::naming;
use crate::tree::{InodeView, Znode};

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
    pub command: ReplayCommand,
    pub intent: Intent,
}

/// Returns the steps that update the kernel after a change of a znode.
pub(crate) fn plan(
    known: &KernelView,
    znode: &str,
    remote: &PendingChange,
    now: Option<&Znode>,
) -> Vec<ReplayStep> {
    let mut steps = Vec::new();
    let inodes = &known.inodes;
    let (reported, missed) = (known.announced.child(znode), known.announced.missed_of(znode));
    let name = path::name(znode);
    let parents = path::parent(znode).into_iter().flat_map(|parent| inodes.at_path(parent));
    for directory in parents.filter(|inode| inode.view.is_directory()) {
        let Some(shown_path) = inodes.shown_path(directory.number) else { continue };
        let Some(shown) = naming::file_name(name, directory.is_root()) else { continue };
        if known.is_hidden(&directory.path, name) {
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
        let same = |now: &&Znode| directory.is_root() || now.stat.czxid == directory.czxid();
        let Some(now) = now.filter(same) else { continue };
        let parent = directory.number;
        let mut place =
            ReplayDirectory { parent, shown_path, znode, reported, missed, steps: &mut steps };
        place.follow_data(remote, now, directory, inodes.find(directory.number, naming::DATA));
    }
    steps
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
        let view = now.view(known.and_then(Inode::held_directory));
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
