//! Remote changes generate inotify events: inotifywait(1) runs on one mount while another mount,
//! `znode` or the client library changes the tree.

mod attributes;
mod bursts;
mod changes;
mod differential;
mod failures;
mod fixture;
mod fleet;
mod following;
mod forgetting;
mod new_files;
mod open_files;
mod order;
mod own_changes;
mod programs;
mod reconnection;
mod renames;
