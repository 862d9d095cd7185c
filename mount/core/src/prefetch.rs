//! Decides what to request before the kernel asks for it. [`walk`] recognizes walks and says how
//! much to request, [`plan`] says what, by name or in [`inode_order`], and [`trails`] finds the
//! attributes that expire together.

pub mod inode_order;
pub mod plan;
pub mod trails;
pub mod walk;
