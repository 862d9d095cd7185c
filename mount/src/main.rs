//! `znode-mount`: mounts a ZooKeeper tree. The program is in the library.

fn main() -> std::process::ExitCode {
    znodefs_mount::run(std::env::args_os().collect())
}
