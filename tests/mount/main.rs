//! The mount as programs see it. General tests run with `znoded`, the embedded replica and Debian's
//! ZooKeeper.

mod appearance;
mod attributes;
mod data;
mod directories;
mod documented;
mod held;
mod lifecycle;
mod local;
mod local_descriptors;
mod local_metadata;
mod names;
mod options;
mod outages;
mod programs;
mod readme;
mod reference;
mod refusals;
mod rename;
mod semantics;
mod sharing;
