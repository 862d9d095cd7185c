//! Commands that show and change the ensemble itself. Their sessions ignore a chroot.

mod access;
mod config;
mod ensemble;
mod quota;
mod reconfig;
mod top;

use std::process::ExitCode;

use crate::cli::connector::Given;
use crate::cli::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Ensemble(ensemble::EnsembleCommand),
    Access(access::AccessCommand),
    Config(config::ConfigCommand),
    Reconfig(reconfig::ReconfigCommand),
    Quota(quota::QuotaCommand),
    Top(top::TopCommand),
}

impl Command {
    pub async fn run(self, given: Given) -> Result<ExitCode, Failure> {
        match self {
            Command::Ensemble(ensemble) => ensemble.run(given).await?,
            Command::Access(access) => access.run(&given.load()?.connector()).await?,
            Command::Config(config) => config.run(&given.load()?.connector()).await?,
            Command::Reconfig(reconfig) => reconfig.run(&given.load()?.connector()).await?,
            Command::Quota(quota) => quota.run(&given.load()?.connector()).await?,
            #[cfg(feature = "top")]
            Command::Top(top) => return top.run(&given.load()?.connector()).await,
            #[cfg(not(feature = "top"))]
            Command::Top(_) => {
                return Err(Failure::failed(
                    "this znode was built without the cargo feature 'top'",
                ));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}
