//! Everything between a watch event and its inotify event. FUSE cannot send inotify events, so a
//! [`helper`] process replays each remote change on the mountpoint, and the kernel sends real ones.
//! The [`replayer`] gets the changes from the cache or from a [`compare`] after an outage. Each is
//! a [`case`] for the [`policy`], whose steps become a [`plan`]. The helper's requests are answered
//! from the plan's [`intents`].

mod compare;
pub(crate) mod entrances;
pub(crate) mod helper;
pub(crate) mod replayer;
pub(crate) mod supervisor;

/// The number of commands that the helper executes in parallel, each in a different directory.
const WORKERS: usize = 16;
