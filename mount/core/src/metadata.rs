//! File metadata that znodes have no fields for: owner, mode, times, extended attributes, and
//! symbolic links. No I/O.
//!
//! It is stored in an additional entry of the znode's ACL that grants no permissions:
//! `digest:znodefs;mode=100600;uid=1000:x`. So it is created, moved and deleted with the znode,
//! needs no additional request, and does not affect other clients.

pub mod interim;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use percent_encoding::percent_decode_str;
use znodefs_file_view::metadata::{
    HOLDER_ELSEWHERE, TTL_LOCK_MARK, is_closed_by_default, is_entry,
};
pub use znodefs_file_view::permission::{self, CONFINED};
use znodefs_file_view::suffix::Suffix;
use znodefs_wire::acl::metadata_entry::{entry_with, fields_in};
use znodefs_wire::lock::directory::MARK;
use znodefs_wire::{Acl, Stat};

use crate::kernel::InodeNo;
use crate::naming::percent_encode;
use interim::Interim;

const AREA_LOCK_MARK: &str = "lock=area";

/// The mode with which a file that [is closed by default](is_closed_by_default) is shown.
pub const CLOSED_MODE: u32 = libc::S_IFREG | 0o600;

/// The maximum length of all extended attributes of a znode, as on ext4.
pub const XATTRS_LENGTH_MAX: usize = 4096;

/// The stored metadata of a znode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The file type and permissions, as in `st_mode`.
    pub mode: Option<u32>,
    /// Whether the mode is only the default, which is stored below some access rules. It has a field
    /// of its own, since mirrors close such a file to other users unless it has `mode=`.
    pub is_default_mode: bool,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Preserves the inode number across a rename. The stored value is the number XOR a hash of the
    /// new parent and name; see `number_to_store`.
    pub inode: Option<InodeNo>,
    /// Times set by a program.
    pub times: Option<Times>,
    /// Extended attributes by their full names.
    pub xattrs: BTreeMap<String, Vec<u8>>,
    /// Set if a mount has created the znode as a file of zero bytes, or by a rename to a name with
    /// a suffix.
    pub created: Option<Created>,
    /// Whether a mount has created the znode, or the one that it was renamed or copied from, as a
    /// lock directory.
    pub has_lock_mark: bool,
    /// Identifies the versions of the data that are interim commits.
    pub interim: Option<Interim>,
    /// Whether a mount has created the znode exclusively with a time to live.
    pub has_ttl_lock_mark: bool,
    /// Whether the znode is a lock because it was created in a lock area, without a suffix.
    pub has_area_lock_mark: bool,
    /// What a suffix has given the znode, if a stat does not show it.
    pub expiry: Option<Expiry>,
    /// `HOST:PID:PROGRAM` of the process for which the znode was created as a lock.
    pub holder: Option<String>,
}

/// When the servers delete a znode that no session owns. The protocol hides that, so a mount stores it
/// for renames and renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    TimeToLive { milliseconds: i64 },
    Container,
}

impl Expiry {
    pub fn of(suffix: Suffix) -> Option<Expiry> {
        if suffix.time_to_live.is_some() {
            Some(Expiry::TimeToLive { milliseconds: suffix.time_to_live_ms() })
        } else {
            (suffix.container && !suffix.is_ephemeral()).then_some(Expiry::Container)
        }
    }
}

/// Distinguishes a new file from a znode of zero bytes that another client has created. It has no
/// meaning after the data was set, so no request is needed to remove it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    /// The creating program still has the file open. The first change of the data completes the
    /// file.
    Open,
    /// The file is complete, and meant to be empty.
    Empty,
    /// A rename to a name with a suffix has created the file with its data. Mounts before 0.8 read
    /// this as `Empty`.
    Whole,
}

/// Times set by a program, in nanoseconds since 1970. The modification time is valid until the
/// znode changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    pub modified: i128,
    pub accessed: i128,
    /// The znode's version when the times were set.
    pub version: i32,
    /// The znode's cversion when the times were set.
    pub cversion: i32,
}

impl Times {
    /// Returns whether the times belong to another znode, whose ACL a tool has copied. A mount
    /// stores times for a version above 0 only with `setACL`, which raises `aversion`.
    pub fn are_copied(&self, stat: &Stat) -> bool {
        stat.aversion == 0 && self.version != 0
    }
}

impl Metadata {
    /// Returns the metadata stored in an ACL.
    pub fn of(acl: &[Acl]) -> Metadata {
        let mut metadata = Metadata::default();
        let mut times = Times { modified: 0, accessed: 0, version: 0, cversion: 0 };
        let mut has_times = false;
        let mut accessed = None;
        for field in acl.iter().find_map(fields_in).into_iter().flatten() {
            let Some((name, value)) = field.split_once('=') else { continue };
            match name {
                "lock" => {
                    metadata.has_lock_mark |= field == MARK;
                    metadata.has_ttl_lock_mark |= field == TTL_LOCK_MARK;
                    metadata.has_area_lock_mark |= field == AREA_LOCK_MARK;
                }
                "mode" | "default_mode" => {
                    metadata.mode = u32::from_str_radix(value, 8).ok();
                    metadata.is_default_mode = name != "mode";
                }
                "uid" => metadata.uid = value.parse().ok(),
                "gid" => metadata.gid = value.parse().ok(),
                "inode" => metadata.inode = u64::from_str_radix(value, 16).ok().map(InodeNo),
                "mtime" => {
                    let modified = value.parse().ok();
                    has_times = modified.is_some();
                    times.modified = modified.unwrap_or(times.modified);
                }
                "created" if value == "open" => metadata.created = Some(Created::Open),
                "created" if value == "whole" => metadata.created = Some(Created::Whole),
                "created" => metadata.created = Some(Created::Empty),
                "interim" => metadata.interim = Interim::parse(value),
                "expiry" if value == "container" => metadata.expiry = Some(Expiry::Container),
                "expiry" => {
                    metadata.expiry =
                        value.parse().ok().map(|milliseconds| Expiry::TimeToLive { milliseconds })
                }
                "holder" => metadata.holder = znodefs_file_view::metadata::holder(acl),
                "atime" => accessed = value.parse().ok(),
                "version" => times.version = value.parse().unwrap_or(-1),
                "cversion" => times.cversion = value.parse().unwrap_or(-1),
                _ => {
                    if let Some(name) = name.strip_prefix("xattr.")
                        && let Ok(name) = percent_decode_str(name).decode_utf8()
                    {
                        metadata.xattrs.insert(name.into(), percent_decode_str(value).collect());
                    }
                }
            }
        }

        times.accessed = accessed.unwrap_or(times.modified);
        metadata.times = has_times.then_some(times);
        metadata
    }

    /// Returns an ACL without stored metadata.
    pub fn without(acl: &[Acl]) -> Vec<Acl> {
        acl.iter().filter(|entry| fields_in(entry).is_none()).cloned().collect()
    }

    /// Returns an ACL with this metadata, replacing existing metadata.
    pub fn stored_in(&self, acl: &[Acl]) -> Vec<Acl> {
        let mut acl = Metadata::without(acl);
        if *self != Metadata::default() {
            acl.push(entry_with(&self.fields()));
        }
        acl
    }

    fn fields(&self) -> Vec<String> {
        let mut fields = Vec::new();
        let name = if self.is_default_mode { "default_mode" } else { "mode" };
        fields.extend(self.mode.map(|mode| format!("{name}={mode:o}")));
        fields.extend(self.uid.map(|uid| format!("uid={uid}")));
        fields.extend(self.gid.map(|gid| format!("gid={gid}")));
        fields.extend(self.inode.map(|InodeNo(inode)| format!("inode={inode:x}")));
        if let Some(times) = self.times {
            let Times { modified, accessed, version, cversion } = times;
            fields.push(format!("mtime={modified}"));
            if accessed != modified {
                fields.push(format!("atime={accessed}"));
            }
            fields.push(format!("version={version}"));
            if cversion != 0 {
                fields.push(format!("cversion={cversion}"));
            }
        }
        fields.extend(self.xattrs.iter().map(|(name, value)| {
            format!("xattr.{}={}", percent_encode(name.as_bytes()), percent_encode(value))
        }));
        fields.extend(self.created.map(|created| match created {
            Created::Open => "created=open".into(),
            Created::Empty => "created=empty".into(),
            Created::Whole => "created=whole".into(),
        }));
        fields.extend(self.has_lock_mark.then(|| MARK.into()));
        fields.extend(self.interim.map(|interim| format!("interim={interim}")));
        fields.extend(self.has_ttl_lock_mark.then(|| TTL_LOCK_MARK.into()));
        fields.extend(self.has_area_lock_mark.then(|| AREA_LOCK_MARK.into()));
        fields.extend(self.expiry.map(|expiry| match expiry {
            Expiry::TimeToLive { milliseconds } => format!("expiry={milliseconds}"),
            Expiry::Container => "expiry=container".into(),
        }));
        fields.extend(
            self.holder
                .iter()
                .map(|holder| format!("holder={}", percent_encode(holder.as_bytes()))),
        );
        fields
    }

    /// Returns whether this metadata is likely to make an ACL that no other znode has. The extended
    /// attribute of a lock area is common, and does not count.
    pub fn is_unique(&self) -> bool {
        self.times.is_some()
            || self.inode.is_some()
            || self.interim.is_some()
            || self.holder.as_ref().is_some_and(|holder| holder != HOLDER_ELSEWHERE)
            || self.xattrs.keys().any(|name| !name.starts_with("user.znode."))
    }

    /// Returns the total length of the extended attributes.
    pub fn xattrs_length(&self) -> usize {
        self.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    /// Returns whether the znode is a symbolic link, whose target is the znode's data.
    pub fn is_link(&self) -> bool {
        self.mode.is_some_and(|mode| mode & libc::S_IFMT == libc::S_IFLNK)
    }

    /// Returns the modification and access times of a znode.
    pub fn times(&self, dated: impl Into<Dated>, is_directory: bool) -> (SystemTime, SystemTime) {
        let dated: Dated = dated.into();
        let (stat, natural) = (&dated.stat, natural_time(dated, is_directory));
        let Some(times) = self.times else { return (natural, natural) };
        // Reads do not update the access time.
        let accessed = time_of(times.accessed);
        if times.version != stat.version || times.are_copied(stat) {
            return (natural, accessed);
        }

        let changes = if is_directory { stat.cversion.wrapping_sub(times.cversion) } else { 0 };
        let modified = time_of(times.modified) + Duration::from_micros((changes as u32).into());
        // The time of a directory must not go back when its entries change.
        (if changes == 0 { modified } else { natural.max(modified) }, accessed)
    }
}

/// Returns `new` as the successor of the ACL `old`. A file that is closed to other users for lack of
/// metadata gets its mode along with its first metadata, which would otherwise open it.
pub fn staying_closed(new: Vec<Acl>, old: &[Acl], is_file: bool) -> Vec<Acl> {
    if !is_file || !is_closed_by_default(old) || !new.iter().any(is_entry) {
        return new;
    }
    let metadata = Metadata::of(&new);
    Metadata { mode: metadata.mode.or(Some(CLOSED_MODE)), ..metadata }.stored_in(&new)
}

/// A stat with the `mtime` that programs see, more precisely than in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Dated {
    pub stat: Stat,
    /// By how much `stat.mtime` was rounded up.
    pub rounding: Duration,
}

impl From<&Stat> for Dated {
    fn from(stat: &Stat) -> Dated {
        Dated { stat: *stat, rounding: Duration::ZERO }
    }
}

/// Returns the time of a znode without stored times. ZooKeeper counts changes of the children but
/// does not date them, so each adds a microsecond, which programs that compare directory times
/// notice. Changes are less frequent than that, so the time does not run ahead of the clock.
pub fn natural_time(dated: impl Into<Dated>, is_directory: bool) -> SystemTime {
    let Dated { stat, rounding } = dated.into();
    let time = time_of(i128::from(stat.mtime) * 1_000_000 - i128::from(rounding.subsec_nanos()));
    let changes = if is_directory { stat.cversion as u32 } else { 0 };
    time + Duration::from_micros(changes.into())
}

/// Returns a time in nanoseconds since 1970.
pub fn nanoseconds(time: SystemTime) -> i128 {
    match time.duration_since(UNIX_EPOCH) {
        Ok(since) => since.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    }
}

fn time_of(nanoseconds: i128) -> SystemTime {
    /// A thousand years, so that no sum overflows.
    const SECONDS_MAX: u128 = 1000 * 366 * 24 * 60 * 60;
    let distance = nanoseconds.unsigned_abs();
    let seconds = (distance / 1_000_000_000).min(SECONDS_MAX) as u64;
    let distance = Duration::new(seconds, (distance % 1_000_000_000) as u32);
    if nanoseconds >= 0 { UNIX_EPOCH + distance } else { UNIX_EPOCH - distance }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn metadata() -> impl Strategy<Value = Metadata> {
        let times = (any::<i64>(), any::<i64>(), any::<i32>(), any::<i32>());
        let times = times.prop_map(|(modified, accessed, version, cversion)| Times {
            modified: modified.into(),
            accessed: accessed.into(),
            version,
            cversion,
        });
        let xattrs = proptest::collection::btree_map(".{1,9}", any::<Vec<u8>>(), 0..3);
        let some = proptest::option::of::<proptest::arbitrary::StrategyFor<u32>>;
        (
            some(any::<u32>()),
            some(any::<u32>()),
            some(any::<u32>()),
            proptest::option::of(times),
            xattrs,
            proptest::sample::select(&[
                None,
                Some(Created::Open),
                Some(Created::Empty),
                Some(Created::Whole),
            ]),
            any::<bool>(),
        )
            .prop_map(|(mode, uid, gid, times, xattrs, created, has_lock_mark)| Metadata {
                mode,
                is_default_mode: mode.is_some() && has_lock_mark,
                uid,
                gid,
                inode: gid.map(|gid| InodeNo(u64::from(gid) << 32)),
                times,
                xattrs,
                created,
                has_lock_mark,
                interim: None,
                has_ttl_lock_mark: !has_lock_mark,
                expiry: Some(Expiry::TimeToLive { milliseconds: 3000 }),
                has_area_lock_mark: has_lock_mark,
                holder: uid.map(|pid| format!("web1:{pid}:a;b=%")),
            })
    }

    proptest! {
        #[test]
        fn metadata_survives_being_stored_in_an_acl(metadata in metadata()) {
            let acl = metadata.stored_in(&Acl::open());
            prop_assert_eq!(Metadata::of(&acl), metadata.clone());
            prop_assert_eq!(Metadata::of(&Acl::without_hashes(&acl)), metadata.clone());
            prop_assert_eq!(Metadata::without(&acl), Acl::open());
            prop_assert_eq!(metadata.stored_in(&acl), acl.clone());
            // Servers require exactly one colon in a `digest` ID.
            prop_assert!(acl.iter().skip(1).all(|entry| entry.id.matches(':').count() == 1));
        }

        #[test]
        fn arbitrary_ids_never_panic(fields in ".*") {
            let acl = [entry_with(&[fields])];
            let _ = Metadata::of(&acl).times(&Stat::default(), true);
        }
    }

    #[test]
    fn empty_metadata_does_not_change_the_acl() {
        assert_eq!(Metadata::default().stored_in(&Acl::open()), Acl::open());
        assert_eq!(Metadata::of(&Acl::open()), Metadata::default());
    }

    #[test]
    fn a_stored_time_is_valid_until_the_data_change() {
        let times = Times { modified: 5_000_000_001, accessed: 7, version: 3, cversion: 0 };
        let metadata = Metadata { times: Some(times), ..Metadata::default() };
        let stat = Stat { mtime: 9000, version: 3, aversion: 1, ..Stat::default() };
        let at = |nanoseconds| UNIX_EPOCH + Duration::from_nanos(nanoseconds);
        assert_eq!(metadata.times(&stat, false), (at(5_000_000_001), at(7)));
        let set = Stat { version: 4, ..stat };
        assert_eq!(metadata.times(&set, false), (at(9_000_000_000), at(7)));
        let copy = Stat { aversion: 0, ..stat };
        assert_eq!(metadata.times(&copy, false), (at(9_000_000_000), at(7)));
    }

    #[test]
    fn directory_times_continue_from_the_stored_time() {
        let times = Times { modified: 20_000_000_000, accessed: 0, version: 0, cversion: 2 };
        let metadata = Metadata { times: Some(times), ..Metadata::default() };
        let with = |cversion| Stat { mtime: 9000, cversion, ..Stat::default() };
        let (set, _) = metadata.times(&with(2), true);
        let (later, _) = metadata.times(&with(3), true);
        assert_eq!(set, UNIX_EPOCH + Duration::from_secs(20));
        assert!(later > set);
    }
}
