//! The state of open files. [`open_file`] is one such file with its buffered [`changes`], and
//! [`policy`] decides when they are committed. [`incomplete`] keeps a file that has lost data from
//! being renamed over another. [`losses`] and [`rewrites`] keep records for `@status/problems`.
//! [`expiring`] remembers TTLs. [`close_queue`] orders the closes that an outage has delayed, and
//! [`batch`] merges their commits.

pub mod batch;
pub mod changes;
pub mod close_queue;
pub mod expiring;
pub mod incomplete;
pub mod losses;
pub mod open_file;
pub mod policy;
pub mod rewrites;
