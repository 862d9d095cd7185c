//! Work on whole subtrees, with pipelined requests.

pub mod walk;
