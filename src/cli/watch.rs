//! Reports each change of a znode or subtree once, also across outages. [`change_stream`] talks to
//! the servers; [`watched_tree`] finds the differences, without I/O.

pub mod change_batch;
pub mod change_stream;
pub mod watched_tree;
