//! Renames on a full disk: the system calls for [`unwritten`](crate::cli::mirror::unwritten).

use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::renameat;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

use super::subtree::{Place, has_type, stat_in};
use super::{Change, LocalCopy, advance_mtime, contents};
use crate::cli::mirror::entry::{Action, Attributes, Deletion, Step};
use crate::cli::mirror::failures::Reason;
use crate::cli::mirror::unwritten::{File, Fingerprint, Known};
use crate::cli::watch::watched_tree::ChangeKind;

impl LocalCopy {
    /// Records the file of a step that has failed, if it can still arrive.
    pub(super) fn note_unwritten(&mut self, step: Step) {
        let Action::Install { number, czxid, .. } = step.action else { return };
        if self.failures.is_delayed(&step.path)
            && let Some((attributes, contents)) = self.staged_file(number)
        {
            let is_new = !self.files.place(&step.path).is_ok_and(|it| it.found.is_some());
            self.unwritten.add(File { step, czxid, attributes, contents, is_new });
        }
        self.staging.discard_number(number);
    }

    fn staged_file(&self, number: u64) -> Option<(Attributes, Fingerprint)> {
        self.staging.refused(number).or_else(|| {
            let name = number.to_string();
            let place = self.staging.files.place(Path::new(&name)).ok()?;
            Some((self.attributes(&place.found?), fingerprint(&place)?))
        })
    }

    /// Moves a deleted file to an unwritten name that needs it, and returns the change there. Fails
    /// if the file must stay. For the arguments, see `Unwritten::hold`.
    pub(super) fn move_or_hold(
        &mut self,
        path: &Arc<Path>,
        deleted: Option<Deletion>,
        known: Known,
    ) -> Result<Option<Change>, Reason> {
        if self.unwritten.is_empty() {
            return Ok(None);
        }
        let Ok(old @ Place { found: Some(stat), .. }) = self.files.place(path) else {
            return Ok(None);
        };
        if !has_type(&stat, libc::S_IFREG) && !has_type(&stat, libc::S_IFLNK) {
            return Ok(None);
        }
        let is_short = self.unwritten.may_have_length(stat.st_size as usize);
        let contents = is_short.then(|| fingerprint(&old)).flatten();
        // A local user may have linked a file from outside the copy.
        let fits = |new: &&File| new.attributes == self.attributes(&stat) && stat.st_nlink == 1;
        let step =
            self.unwritten.with_contents(path, contents).filter(fits).map(|it| it.step.clone());
        if let Some(step) = step
            && let Ok(kind) = self.install_from(&old, &step)
        {
            self.unwritten.forget(&step.path);
            self.failures.forget(&step.path);
            self.last_move =
                (kind == ChangeKind::Created).then(|| (path.clone(), step.path.clone()));
            return Ok(Some((kind, step)));
        }
        self.unwritten
            .hold(path, contents, deleted, known)
            .map_or(Ok(None), |new| Err(Reason::Renamed(new)))
    }

    /// Undoes the last change if it has renamed the file that a failed step would create again. After
    /// `sed -i.bak f`, readers need `f` more than its backup.
    pub(super) fn move_back(&mut self, failed: &Step) -> Option<()> {
        let lacks_room = failed.staged().is_some() && self.failures.is_delayed(&failed.path);
        let (_, moved) = self.last_move.take_if(|(old, _)| lacks_room && *old == failed.path)?;
        let (old, new) = (self.files.place(&failed.path).ok()?, self.files.place(&moved).ok()?);
        self.mark_changed();
        new.change(|from, name| old.change(|to, old_name| renameat(from, name, to, old_name)))
            .ok()?;
        new.found.iter().for_each(|stat| self.receipts.remove(stat));
        self.failures.add(moved.clone(), Reason::Write(Errno::ENOSPC), None);
        Some(())
    }

    /// Takes a step with the file at `old` in place of a staged one.
    fn install_from(&mut self, old: &Place, step: &Step) -> nix::Result<ChangeKind> {
        let Action::Install { version, .. } = step.action else { return Err(Errno::EINVAL) };
        let new = self.files.place(&step.path)?;
        self.mark_changed();
        let flags = UtimensatFlags::NoFollowSymlink;
        utimensat(&old.directory, old.name, &TimeSpec::UTIME_OMIT, &TimeSpec::UTIME_NOW, flags)?;
        let mut stat = stat_in(&old.directory, old.name)?;
        if let Some(replaced) = &new.found {
            stat = advance_mtime(&old.directory, old.name, stat, replaced)?;
        }
        old.change(|from, name| new.change(|to, new_name| renameat(from, name, to, new_name)))?;
        old.found.iter().for_each(|before| self.receipts.remove(before));
        self.receipts.add(&stat, version);
        let Some(replaced) = &new.found else { return Ok(ChangeKind::Created) };
        self.receipts.remove(replaced);
        self.count_removed(Some(1));
        Ok(ChangeKind::Changed)
    }
}

fn fingerprint(place: &Place) -> Option<Fingerprint> {
    let is_link = has_type(&place.found?, libc::S_IFLNK);
    contents(&place.directory, place.name, is_link).map(|data| Fingerprint::of(&data))
}
