//! `znode mirror`: keeps a subtree as plain files in a local directory, the *copy*.
//!
//! [`plan`] decides what to fetch and in which order to publish it, and [`failures`] what a failed
//! write holds back, both without I/O. [`follower`] connects the plan with the [`session`], and with
//! the [`disk`] thread, which owns the [`copy`]. Start with [`follower`].

pub mod copy;
pub mod disk;
pub mod entry;
mod failures;
pub mod follower;
mod identity;
pub mod metrics;
mod moves;
mod plan;
pub mod privileges;
pub mod session;
pub mod source;
pub mod status;
mod unwritten;
