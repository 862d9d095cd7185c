//! Commands that turn many znodes into text, or text into many changes. They read all their input
//! before they open a session.

mod export;
mod import;
mod txn;

use std::process::ExitCode;

use crate::cli::connector::Connector;
use crate::cli::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Export(export::ExportCommand),
    Import(import::ImportCommand),
    Txn(txn::TxnCommand),
}

impl Command {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        match self {
            Command::Export(export) => export.run(connector).await?,
            Command::Import(import) => import.run(connector).await?,
            Command::Txn(txn) => txn.run(connector).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
