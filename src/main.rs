//! The command `znode`. Start with `cli`.

// These macros panic if the output cannot be written. Use `znodefs_common::program`.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod cli;

fn main() -> std::process::ExitCode {
    cli::main()
}
