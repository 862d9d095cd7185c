//! Answers the helper's requests from memory, by what its pending commands intend. No I/O. Each
//! request is compared with the inode table when it arrives, so a late command cannot affect a
//! newer znode: it gets `EBUSY`, which makes the kernel keep its state.

use std::collections::HashMap;

use fuser::{Errno, FileType};

use super::plan::{Intent, ReplayStep};
use crate::cache::{Inode, KernelView};
use crate::tree::Znode;

/// The pending commands, by directory and name.
#[derive(Default)]
pub(crate) struct Intents(HashMap<(u64, Box<str>), Intent>);

impl Intents {
    pub(super) fn begin(&mut self, step: &ReplayStep) {
        self.0.insert((step.parent, step.command.name.as_str().into()), step.intent.clone());
    }

    pub(super) fn end(&mut self, step: &ReplayStep) {
        self.0.remove(&(step.parent, step.command.name.as_str().into()));
    }

    fn get(&self, (parent, name): (u64, &str)) -> Option<Intent> {
        self.0.get(&(parent, name.into())).cloned()
    }

    /// `LOOKUP`: `None` for a name that is about to be created or that the kernel does not know.
    pub(crate) fn lookup(&mut self, view: &mut KernelView, name: (u64, &str)) -> Option<Inode> {
        Some(match (self.get(name), view.inodes.find(name.0, name.1).cloned()) {
            (Some(Intent::Appear(..)), _) | (None, None) => return None,
            (Some(Intent::Modify(shown, path, znode)), Some(known)) => {
                let is_other = known.czxid() != znode.stat.czxid || known.view != shown;
                let is_newer = is_other || known.znode.stat.mzxid > znode.stat.mzxid;
                view.add_lookup(name, known.view, &path, if is_newer { known.znode } else { znode })
            }
            (_, Some(known)) => view.add_lookup(name, known.view, &known.path, known.znode),
            (Some(Intent::Modify(shown, path, znode)), None) => {
                view.add_lookup(name, shown, &path, znode)
            }
            // The kernel may have forgotten a name whose watchers must be notified.
            (Some(Intent::Vanish { view: shown, path, lives_on, .. }), None) => {
                let found = view.add_lookup(name, shown, &path, Znode::default());
                let intent =
                    Intent::Vanish { view: shown, path, inode: Some(found.number), lives_on };
                self.0.insert((name.0, name.1.into()), intent);
                found
            }
        })
    }

    /// `CREATE`, `MKDIR` and `SYMLINK`: `None` if the kernel knows a newer znode.
    pub(crate) fn create(
        &self,
        view: &mut KernelView,
        name: (u64, &str),
        kind: FileType,
    ) -> Option<Inode> {
        let Intent::Appear(shown, path, znode) = self.get(name)? else { return None };
        let is_newer = view.inodes.find(name.0, name.1).is_some_and(|known| {
            known.czxid() > znode.stat.czxid
                || known.czxid() == znode.stat.czxid && known.view != shown
        });
        let is_due = view.inodes.get(name.0)?.is_live() && !is_newer && shown.file_type() == kind;
        is_due.then(|| view.add_lookup(name, shown, &path, znode))
    }

    /// `UNLINK` and `RMDIR`. A znode newer than the deleted one stays.
    pub(crate) fn remove(&self, view: &mut KernelView, name: (u64, &str)) -> Result<(), Errno> {
        let Some(Intent::Vanish { inode: Some(meant), lives_on, .. }) = self.get(name) else {
            return Err(Errno::EBUSY);
        };
        match view.inodes.find(name.0, name.1) {
            Some(inode) if inode.number == meant => view.inodes.vanish(meant, lives_on),
            Some(_) => return Err(Errno::EBUSY),
            None => {}
        }
        Ok(())
    }

    /// `GETATTR` and `SETATTR`, which change nothing. The kernel may take the length from the
    /// reply, so it must be that of the reported value.
    pub(crate) fn attributes(&self, view: &mut KernelView, number: u64) -> Option<Inode> {
        let inode = view.inodes.get(number)?;
        if let Some(Intent::Modify(_, _, znode)) = self.get((inode.parent, &inode.name))
            && inode.czxid() == znode.stat.czxid
            && inode.znode.stat.mzxid < znode.stat.mzxid
        {
            view.inodes.update(number, Some(znode));
        }
        view.inodes.get(number).cloned()
    }
}
