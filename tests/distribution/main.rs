//! What comes with the programs: their help and manual, the quick start, the installed files and
//! the container.

mod container;
mod help;
mod installed;
mod manual;
mod quickstart;
