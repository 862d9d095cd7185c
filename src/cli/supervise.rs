//! Runs the child processes of commands: passes signals and the terminal on to them, and ends them
//! before their lock can be lost. Start with [`child`]; [`held_lock`] adds the lock.

pub mod child;
pub mod held_lock;
mod lease;
mod process_tree;
pub mod signals;
mod terminal;
mod watchdog;
