//! Decides how a remote change is replayed. Each change is a [`case`] for the [`policy`], whose steps
//! become a [`plan`]. The helper's requests are answered from the plan's [`intents`], and
//! [`progress`] takes their results.

pub mod case;
pub mod intents;
pub mod plan;
pub mod policy;
pub mod progress;
