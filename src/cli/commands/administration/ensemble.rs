//! `znode ensemble`, and its `status`, which prints the role and progress of each server. The folder
//! has the other subcommands, and what they share: `replicas` and `administrator`.

mod add;
mod administrator;
mod clients;
mod hosts;
mod init;
mod join;
mod leave;
mod mounts;
mod rebuild;
mod renew;
pub mod replicas;
mod revoke;
mod transfer_leader;
mod verify;

use std::io::{self, Write};

use serde::Serialize;
use znodefs_common::program::terminal;

use crate::cli::connector::{Connector, Given};
use crate::cli::ensemble_status::{EnsembleStatus, LeaderAddress, lag};
use crate::cli::failure::{Failure, key_note, print_message};
use crate::cli::output::{format_json, print_line, print_lines, print_table, printable};

/// Set up an ensemble and its hosts, show its state, or move its leader
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode ensemble init prod zk1 zk2 zk3                  create the files of a closed ensemble
  znode ensemble add prod web1 --write                  and those of a host that may write
  znode ensemble status                                 show the ensemble of ZNODE_SERVERS
  znode -s zk1:2181 ensemble status                     show the ensemble of zk1
  znode ensemble status --all >/dev/null || page-me     alert if a server is down
  znode ensemble clients | head                         show the busiest clients
  znode ensemble status --json | jq -r .leader          print the leader's address
  znode --credentials super ensemble transfer-leader    let another server lead
  znode --credentials super ensemble verify             check that all servers have the same tree")]
pub struct EnsembleCommand {
    #[command(subcommand)]
    command: EnsembleSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum EnsembleSubcommand {
    Init(init::InitCommand),
    Add(add::AddCommand),
    Join(join::JoinCommand),
    Leave(leave::LeaveCommand),
    Revoke(revoke::RevokeCommand),
    Renew(renew::RenewCommand),
    Rebuild(rebuild::RebuildCommand),
    Hosts(hosts::HostsCommand),
    Mounts(mounts::MountsCommand),
    Clients(clients::ClientsCommand),
    Status(StatusCommand),
    TransferLeader(transfer_leader::TransferLeaderCommand),
    Verify(verify::VerifyCommand),
}

/// Show the role and progress of each server
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Queries the servers of --servers and, if one of them is serving, all members listed in
/zookeeper/config. With TLS, or without a client address there, members are queried on the port of
--servers. Each member has one row; one whose address is unknown is listed as server.N.

Columns: address, ID, role, last transaction applied, transactions behind the leader, sessions,
connections, version. A '-' means unknown. The number of sessions requires mntr in the server's
4lw.commands.whitelist. A row ends with the server's warnings: about certificates, unreachable
voters, a second replica with a member's ID, its disk or deleted files, a tree above 80% of
maxTreeBytes, a minute of lag or of queued requests, rejected clients, and frequent elections.

With --json, prints one object. leader is an address or null. servers is a list of objects with
address, id, role, zxid, lag, sessions, connections, version and trouble, the reason why the server
is not serving, and with warning if there is one. Unknown values are null.

Exit status: 0 if the ensemble has a leader or the server is standalone, with --all if every
server is serving too, and with --strict if none has a warning either; 1 otherwise. With only two
voters, --strict can succeed, but says that neither may stop.")]
pub struct StatusCommand {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Fail unless all servers are serving
    #[arg(long)]
    all: bool,
    /// Like --all, but also fail on any warning; use it before you stop a server
    #[arg(long)]
    strict: bool,
}

impl EnsembleCommand {
    pub async fn run(self, given: Given) -> Result<(), Failure> {
        match self.command {
            EnsembleSubcommand::Init(command) => command.run(),
            EnsembleSubcommand::Add(command) => command.run(given).await,
            EnsembleSubcommand::Join(command) => command.run(given).await,
            EnsembleSubcommand::Leave(command) => command.run(),
            EnsembleSubcommand::Revoke(command) => command.run(given).await,
            EnsembleSubcommand::Renew(command) => command.run(),
            EnsembleSubcommand::Rebuild(command) => command.run(given).await,
            EnsembleSubcommand::Hosts(command) => command.run(),
            EnsembleSubcommand::Mounts(command) => command.run(given).await,
            EnsembleSubcommand::Clients(command) => command.run(&given.load()?.connector()).await,
            EnsembleSubcommand::Status(options) => {
                status(&given.load()?.connector(), &options).await
            }
            EnsembleSubcommand::TransferLeader(command) => {
                command.run(&given.load()?.connector()).await
            }
            EnsembleSubcommand::Verify(command) => command.run(&given.load()?.connector()).await,
        }
    }
}

async fn status(connector: &Connector<'_>, options: &StatusCommand) -> Result<(), Failure> {
    let ensemble = EnsembleStatus::query(connector).await;
    let mut out = std::io::stdout().lock();
    if options.json {
        print_line(&mut out, json(&ensemble))?;
    } else if let Some(width) = terminal::width() {
        print_on_terminal(&mut out, &ensemble, width)?;
    } else {
        print_lines(&mut out, &table(&ensemble))?;
    }

    for (address, note) in ensemble.notes() {
        print_message(&format!("note: {address}: {note}"));
    }
    if ensemble.servers.values().all(|server| server.is_missing()) {
        return Err(Failure::failed(format!(
            "no leader: no server answers this client (start a majority of the voters, or check the \
             connection){}",
            key_note()
        )));
    }
    if ensemble.leader() == LeaderAddress::None {
        return Err(Failure::failed(
            "no leader: the ensemble rejects writes (start a majority of the voters)",
        ));
    }

    if let Some(message) = ensemble.members_warning() {
        if options.strict || options.all && ensemble.servers.len() == 1 {
            return Err(Failure::failed(message));
        }
        print_message(&message);
    }
    if options.strict
        && let Some(warning) = ensemble.quorum_warning()
    {
        print_message(&format!("warning: {warning} (see 'znode ensemble add --replica')"));
    }
    if options.all || options.strict {
        require_all(&ensemble)?;
    }
    let warned: Vec<_> = ensemble.warnings().map(|(address, _)| address).collect();
    if options.strict && !warned.is_empty() {
        return Err(Failure::failed(format!("servers with warnings: {}", warned.join(", "))));
    }
    Ok(())
}

fn require_all(ensemble: &EnsembleStatus) -> Result<(), Failure> {
    for (lacks_address, what) in [(false, "not serving"), (true, "state unknown")] {
        let troubled = ensemble.servers.iter().filter(|(_, server)| server.trouble.is_some());
        let found = troubled.filter(|(_, server)| server.lacks_address == lacks_address);
        let names: Vec<&str> = found.map(|(address, _)| address.as_str()).collect();
        if !names.is_empty() {
            return Err(Failure::failed(format!("{what}: {}", names.join(", "))));
        }
    }
    Ok(())
}

const HEADINGS: [&str; 8] =
    ["SERVER", "ID", "ROLE", "ZXID", "LAG", "SESSIONS", "CONNECTIONS", "VERSION"];

/// Returns the cells of each server, and its trouble or warning.
fn rows(ensemble: &EnsembleStatus) -> Vec<([String; 8], Option<String>)> {
    let leader_zxid = ensemble.leader_zxid();
    let mut rows = Vec::new();
    for (address, server) in &ensemble.servers {
        let id = server.get("zk_server_id");
        if let Some(trouble) = &server.trouble {
            let cells = [address, id, server.role(), "-", "-", "-", "-", "-"];
            rows.push((cells.map(String::from), Some(trouble.clone())));
            continue;
        }
        let cells = [
            address.as_str(),
            id,
            server.role(),
            server.get("Zxid"),
            &lag(leader_zxid, server.zxid()),
            server.get("zk_global_sessions"),
            server.get("Connections"),
            server.version().unwrap_or("-"),
        ];
        rows.push((cells.map(String::from), ensemble.warning(server)));
    }
    rows
}

/// Formats one line for each server, as scripts expect it.
fn table(ensemble: &EnsembleStatus) -> String {
    let width = ensemble.servers.keys().map(String::len).fold(21, usize::max);
    let mut lines = vec![row(width, HEADINGS)];
    for (cells, remark) in rows(ensemble) {
        let line = row(width, cells.each_ref().map(String::as_str));
        lines.push(match remark {
            Some(remark) => format!("{line}  {remark}"),
            None => line,
        });
    }
    lines.join("\n") + "\n"
}

/// Prints a table that fits a terminal, with the troubles and warnings below it.
fn print_on_terminal(
    out: &mut impl Write,
    ensemble: &EnsembleStatus,
    width: usize,
) -> io::Result<()> {
    let rows = rows(ensemble);
    print_table(out, HEADINGS, rows.iter().map(|(cells, _)| cells.clone()))?;
    for ([address, ..], remark) in &rows {
        if let Some(remark) = remark {
            let lines = terminal::wrap(&printable(&format!("{address}: {remark}")), width);
            writeln!(out, "\n{}", lines.join("\n"))?;
        }
    }
    Ok(())
}

#[derive(Serialize)]
struct EnsembleJson<'a> {
    leader: Option<&'a str>,
    servers: Vec<ServerJson<'a>>,
}

#[derive(Serialize)]
struct ServerJson<'a> {
    address: &'a str,
    id: Option<u64>,
    role: Option<&'a String>,
    zxid: Option<&'a String>,
    lag: Option<u64>,
    sessions: Option<u64>,
    connections: Option<u64>,
    trouble: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    version: Option<&'a str>,
}

/// Formats one object on one line.
fn json(ensemble: &EnsembleStatus) -> String {
    let leader_zxid = ensemble.leader_zxid();
    let leader = match ensemble.leader() {
        LeaderAddress::At(address) => Some(address),
        _ => None,
    };
    let servers = ensemble.servers.iter().map(|(address, server)| ServerJson {
        address,
        id: server.get("zk_server_id").parse().ok(),
        role: server.values.get("Mode"),
        zxid: server.values.get("Zxid"),
        // A lag of "epoch" or "-" becomes null.
        lag: lag(leader_zxid, server.zxid()).parse().ok(),
        sessions: server.get("zk_global_sessions").parse().ok(),
        connections: server.get("Connections").parse().ok(),
        trouble: server.trouble.as_deref(),
        warning: ensemble.warning(server),
        version: server.version(),
    });
    format_json(&EnsembleJson { leader, servers: servers.collect() })
}

fn row(width: usize, columns: [&str; 8]) -> String {
    let [address, id, role, zxid, lag, sessions, connections, version] = columns;
    let line = format!(
        "{address:<width$} {id:>3}  {role:<10} {zxid:<18} {lag:>6} {sessions:>9} {connections:>12}  \
         {version}"
    );
    line.trim_end().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::ensemble_status::ServerStatus;

    #[test]
    fn json_is_one_object() {
        let leader = [("Mode", "leader"), ("Zxid", "0x100000009"), ("zk_server_id", "2")];
        let leader = ServerStatus {
            values: leader.map(|(key, value)| (key.to_string(), value.to_string())).into(),
            ..ServerStatus::default()
        };
        let down = ServerStatus { trouble: Some("\"refused\"".into()), ..ServerStatus::default() };
        let servers = [("a:1".to_string(), leader), ("b:1".to_string(), down)].into();
        assert_eq!(
            json(&EnsembleStatus { servers, ..EnsembleStatus::default() }),
            r#"{"leader":"a:1","servers":[{"address":"a:1","id":2,"role":"leader","zxid":"0x100000009","lag":0,"sessions":null,"connections":null,"trouble":null,"version":null},{"address":"b:1","id":null,"role":null,"zxid":null,"lag":null,"sessions":null,"connections":null,"trouble":"\"refused\"","version":null}]}"#
        );
        assert_eq!(json(&EnsembleStatus::default()), r#"{"leader":null,"servers":[]}"#);
    }
}
