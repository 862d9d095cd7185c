//! The command `znode`, and the help of all programs.

mod container;
mod help;
mod large_values;
mod manual;
mod quickstart;
mod reaching;
mod znode;
