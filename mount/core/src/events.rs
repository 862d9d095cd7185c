//! The path of a watch event up to its replay. [`echo`] removes the mount's own changes,
//! [`rename_detector`] groups the events of a rename, and [`remote_changes`] queues them all.
//! [`announced`] is the state known to inotify watchers, and [`announcer`] connects it with the
//! queue. These are state machines that know nothing of inodes.

pub mod announced;
pub mod announcer;
pub mod described;
pub mod echo;
pub mod remote_changes;
pub mod rename_detector;
