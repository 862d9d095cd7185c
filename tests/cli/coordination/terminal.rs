//! `znode lock` on a terminal, using a pseudo-terminal in `terminal.py`: input, keys and job
//! control.

use std::process::Command;

use znodefs_tests::binaries::source_directory;
use znodefs_tests::on_znoded;

use crate::world::Service;

#[track_caller]
fn drive(service: &Service, step: &str) {
    let script = source_directory().join("tests/cli/coordination/terminal.py");
    let shell = service.shell_to(&service.server.address());
    shell.run(Command::new("/usr/bin/python3").arg("-B").arg(script).arg(step)).ok();
}

fn the_command_reads_from_the_terminal(service: &mut Service) {
    drive(service, "reads");
}

fn an_interrupt_key_ends_the_command_and_the_script_around_it(service: &mut Service) {
    drive(service, "interrupt");
}

fn the_script_learns_of_an_interrupt_key_that_the_command_catches(service: &mut Service) {
    drive(service, "caught");
}

fn a_stopped_command_continues_in_the_foreground(service: &mut Service) {
    drive(service, "stop");
}

fn a_pipeline_keeps_the_terminal_until_the_command_needs_it(service: &mut Service) {
    drive(service, "pipeline");
}

on_znoded![|server| &mut super::Service::of(server);
    the_command_reads_from_the_terminal,
    an_interrupt_key_ends_the_command_and_the_script_around_it,
    the_script_learns_of_an_interrupt_key_that_the_command_catches,
    a_stopped_command_continues_in_the_foreground,
    a_pipeline_keeps_the_terminal_until_the_command_needs_it,
];
