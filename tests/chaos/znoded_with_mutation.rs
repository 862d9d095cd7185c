//! A replica like `znoded` with a deliberate bug, to verify that the chaos tests detect it, or with
//! a disk that loses unsynced data with SIGKILL, like a power failure.

#![allow(missing_docs, reason = "a program")]

mod forgetful_disk;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use znodefs_core::mutation::{self, Mutation};
use znodefs_server::harness::{Disk, Disks, Environment, FileDisk};
use znodefs_server::{Server, ServerConfig};

use forgetful_disk::ForgetfulDisk;

const USAGE: &str = "\
usage: znoded_with_mutation [--mutation NAME] [--forgets MILLISECONDS] zoo.cfg

  --mutation NAME         `scripts/campaigns/chaos --mutation list` lists them
  --forgets MILLISECONDS  maximum duration of a sync; unsynced data is lost with the process
";

struct Arguments {
    mutation: Option<Mutation>,
    forgets: Option<Duration>,
    file: PathBuf,
}

fn arguments() -> Result<Arguments, String> {
    let mut given = std::env::args().skip(1);
    let (mut mutation, mut forgets, mut file) = (None, None, None);
    while let Some(argument) = given.next() {
        let mut value = || given.next().ok_or(format!("{argument} requires a value"));
        match argument.as_str() {
            "--mutation" => {
                let name = value()?;
                let found = Mutation::ALL.iter().find(|mutation| mutation.name() == name);
                mutation = Some(*found.ok_or(format!("unknown mutation '{name}'"))?);
            }
            "--forgets" => {
                let milliseconds = value()?.parse().map_err(|_| "--forgets: not a number")?;
                forgets = Some(Duration::from_millis(milliseconds));
            }
            path => file = Some(PathBuf::from(path)),
        }
    }
    Ok(Arguments { mutation, forgets, file: file.ok_or("a zoo.cfg is missing")? })
}

fn main() -> ExitCode {
    let arguments = match arguments() {
        Ok(arguments) => arguments,
        Err(reason) => {
            eprintln!("znoded_with_mutation: {reason}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .init();
    if let Some(mutation) = arguments.mutation {
        mutation::choose_for_process(mutation);
        tracing::warn!("mutation enabled: {}", mutation.name());
    }
    let runtime = tokio::runtime::Runtime::new().expect("threads of the machine");
    match runtime.block_on(serve(&arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("znoded: {reason}");
            ExitCode::FAILURE
        }
    }
}

async fn serve(arguments: &Arguments) -> Result<(), String> {
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let loaded = ServerConfig::load(&arguments.file).map_err(|error| error.to_string())?;
    let disk = FileDisk::open(&loaded.config.data_dir).map_err(|error| error.to_string())?;
    let data: Arc<dyn Disk> = match arguments.forgets {
        Some(sync_max) => Arc::new(ForgetfulDisk::new(disk, sync_max)),
        None => Arc::new(disk),
    };
    let disks = Disks { log: Arc::clone(&data), data };
    let server = tokio::select! {
        server = Server::start_on(loaded.config, disks, Environment::system()) => {
            server.map_err(|error| error.to_string())?
        }
        _ = terminate.recv() => return Ok(()),
    };
    tokio::select! {
        _ = terminate.recv() => {}
        reason = server.failed() => return Err(reason),
    }
    server.stop().await;
    Ok(())
}
