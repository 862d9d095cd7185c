//! The tables of the [view](crate::view): inodes, cached replies, listings and times.

pub(crate) mod directory_times;
pub mod expiring;
pub mod file_times;
pub mod inode_table;
pub mod journal;
pub mod listing;
pub(crate) mod metadata_cache;
pub mod page_cache;
pub mod replies;
pub(crate) mod value_cache;

pub use inode_table::{Dentry, Inode, ROOT};
pub use journal::Moment;
