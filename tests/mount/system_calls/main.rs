//! The mount as programs see it. General tests run with `znoded`, the embedded replica and Debian's
//! ZooKeeper.

mod appearance;
mod attributes;
mod closed_times;
mod data;
mod directories;
mod directory_times;
mod documented;
mod local;
mod names;
mod nothing_silent;
mod outages;
mod programs;
mod reference;
mod refusals;
mod rename;
mod reserved;
mod suffixed;
