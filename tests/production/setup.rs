//! `znode ensemble init`, `add`, `join`, `revoke` and `renew`: the guide's page as it is printed,
//! the files that the commands write, and the ensemble that runs on them.

mod by_hand;
mod disaster;
mod files;
mod guide;
mod machines;
mod old_directory;
mod overlaps;
mod revocation;
mod rotation;
mod running;
mod secrets;
mod shared_host;
mod status;
mod teams;
