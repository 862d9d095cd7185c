//! Two empty files that tell the tools whether a running member is in contact with its quorum. The
//! replica never reads or syncs them.

use crate::persistence::disk::{Disk, DiskError, remove_if_exists};

pub(crate) const SERVING_NAME: &str = "serving";
pub(crate) const CUT_OFF_NAME: &str = "cutOff";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    Serving,
    /// It has served since its start, so the file `committed` covers all that it has acknowledged.
    CutOff,
    /// It has not served yet, its disk has failed, or it is of an earlier version.
    Unknown,
}

impl Contact {
    pub(crate) fn read(disk: &dyn Disk) -> Contact {
        match [SERVING_NAME, CUT_OFF_NAME].map(|name| disk.exists(name).unwrap_or(false)) {
            [_, true] => Contact::CutOff,
            [true, false] => Contact::Serving,
            [false, false] => Contact::Unknown,
        }
    }

    /// Only a member that serves can become cut off.
    pub(crate) fn write(self, disk: &dyn Disk) -> Result<(), DiskError> {
        match (Contact::read(disk), self) {
            (Contact::Unknown, Contact::Serving) => disk.create_new(SERVING_NAME).map(drop),
            (Contact::CutOff, Contact::Serving) => disk.rename(CUT_OFF_NAME, SERVING_NAME),
            (Contact::Serving, Contact::CutOff) => disk.rename(SERVING_NAME, CUT_OFF_NAME),
            (Contact::Serving, Contact::Unknown) => remove_if_exists(disk, SERVING_NAME),
            (Contact::CutOff, Contact::Unknown) => remove_if_exists(disk, CUT_OFF_NAME),
            _ => Ok(()),
        }
    }
}
