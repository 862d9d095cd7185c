//! The tables of locks: the [`registry`] of all locks with their [`holder`]s and fences, the ranges
//! of file locks ([`table`]), and the files that end with the session ([`ephemerals`]).

pub mod ephemerals;
pub mod holder;
pub mod registry;
pub mod table;
