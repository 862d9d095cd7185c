//! Invalid frames, requests, files and command lines. Each must result in a clear error, without
//! affecting other clients or acknowledged data.

mod disk;
mod frames;
mod protocols;
mod start;
