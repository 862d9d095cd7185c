//! What comes with the programs: their help and manual, the quick start, the demo and its
//! tour, the installed files and the container.

mod container;
mod demo;
mod help;
mod installed;
mod manual;
mod other_users;
mod quickstart;
mod terminal;
mod tour;
