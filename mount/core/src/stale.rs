//! What `-o stale` may answer while the servers have no quorum ([`last_known`]), and what it fetches
//! for that ([`downloads`]).

pub mod downloads;
pub mod last_known;
