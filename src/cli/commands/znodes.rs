//! Commands that read and change znodes. They get an open session, send their requests and exit.

mod acl;
mod create;
mod get;
mod ls;
mod rm;
mod set;
mod stat;
mod tree;

use std::process::ExitCode;

use znodefs_client::Delivery;

use crate::cli::connector::{self, Connector};
use crate::cli::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Get(get::GetCommand),
    Set(set::SetCommand),
    Ls(ls::LsCommand),
    Tree(tree::TreeCommand),
    Create(create::CreateCommand),
    Rm(rm::RmCommand),
    Stat(stat::StatCommand),
    Acl(acl::AclCommand),
}

impl Command {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        let client = match self {
            Command::Get(get @ get::GetCommand { at: Some(at), .. }) => {
                return get.run_at(at, connector).await.map(|()| ExitCode::SUCCESS);
            }
            Command::Get(_) | Command::Ls(_) | Command::Tree(_) | Command::Stat(_) => {
                connector.open_for_reads().await?
            }
            Command::Set(_) | Command::Create(_) | Command::Rm(_) | Command::Acl(_) => {
                connector.open(|_: Delivery<'_>| {}, false).await?
            }
        };
        let result = match self {
            Command::Get(get) => get.run(&client).await,
            Command::Set(set) => set.run(&client).await,
            Command::Ls(ls) => ls.run(&client).await,
            Command::Tree(tree) => tree.run(&client).await,
            Command::Create(create) => create.run(&client).await,
            Command::Rm(rm) => rm.run(&client, connector).await,
            Command::Stat(stat) => stat.run(&client).await,
            Command::Acl(acl) => acl.run(&client).await,
        };
        connector::close(&client).await;
        result.map(|()| ExitCode::SUCCESS)
    }
}
