//! Generates the files of a closed ensemble. Nothing here talks to a server.
//!
//! The administrator's [`directory`] holds the [`authority`] and the [`roster`] of hosts, from
//! which each host's [`bundle`] is generated. On the host, [`install`] turns the bundle into
//! [`settings`], and [`machine`] starts the programs.

pub mod authority;
pub mod bundle;
pub mod directory;
pub mod files;
pub mod host_name;
pub mod install;
pub mod machine;
pub mod mount_settings;
pub mod place;
pub mod roster;
mod settings;
pub mod updatedb;
pub mod users;
