//! `znode reconfig`: changes the members of a running ensemble.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use znodefs_client::tls::ClientTls;
use znodefs_client::{Client, Delivery, Error, Operations, PORT_DEFAULT, answer, text_file};
use znodefs_wire::membership::{Member, MemberRole, member_lines, parse_line};
use znodefs_wire::path::CONFIG_PATH;
use znodefs_wire::{ErrorCode, Zxid};

use super::config;
use crate::cli::arguments::parse_wait;
use crate::cli::connector::{self, Connector, four_letter_word, without_chroot};
use crate::cli::ensemble_status::addresses::candidates;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::print_lines;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Change the members of a running ensemble
///
/// Start new members first, each with a configuration that lists the current members and itself.
/// They catch up as non-voting members. Prints the new configuration.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode reconfig --add 'server.4=zk4:2888:3888;2181'            add a voting member
  znode reconfig --add 'server.4=zk4:2888:3888:observer;2181'   add an observer, or demote a voter
  znode reconfig --add server.4=zk4:2888:3888                   add one that has only TLS
  znode reconfig --remove 4,5                                   remove servers 4 and 5
  znode reconfig --remove 3 --add 'server.6=zk6:2888:3888;2181' replace server 3 in one step
  znode config > members && vi members
  znode reconfig --members members --if-version VERSION         apply the edited list

Requires reconfigEnabled=true on all servers, and the superuser's credential, since only the
superuser may write /zookeeper/config: --auth digest:super:PASSWORD, see
DigestAuthenticationProvider.superDigest.")]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct ReconfigCommand {
    /// Add a member, or change the role or addresses of an existing one (repeatable)
    #[arg(long, value_name = "SERVER", group = "change", value_parser = parse_server)]
    add: Vec<String>,
    /// Remove members (repeatable)
    #[arg(long, value_name = "N,…", group = "change", value_delimiter = ',')]
    remove: Vec<u8>,
    /// Replace all members with the server.N=… lines of FILE, or of standard input for -. Required
    /// for a hierarchical quorum (group.N lines)
    #[arg(long, value_name = "FILE", group = "change", conflicts_with_all = ["add", "remove"])]
    members: Option<PathBuf>,
    /// Fail unless the configuration has this version (see znode config)
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    if_version: Option<Zxid>,
    /// How long to wait for new members to catch up
    #[arg(short, long, value_name = "DURATION", default_value = "30s", value_parser = parse_wait)]
    wait: Duration,
}

fn parse_server(text: &str) -> Result<String, String> {
    // clap quotes the value itself.
    let member = parse_line(text).map_err(|error| error.replace(&format!("'{text}': "), ""))?;
    if member.connect_address(Some(PORT_DEFAULT)).is_none() {
        return Err("expected a host by which others reach the member, not a wildcard".into());
    }
    Ok(text.trim().to_string())
}

fn parse_version(text: &str) -> Result<Zxid, String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    i64::from_str_radix(digits, 16)
        .map(Zxid)
        .map_err(|_| "expected a hexadecimal number such as 100000003".into())
}

struct ReconfigRequest {
    joining: Option<String>,
    leaving: Option<String>,
    members: Option<String>,
    from_version: Option<Zxid>,
}

impl ReconfigCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<(), Failure> {
        let request = self.request()?;
        let servers = without_chroot(connector.servers);
        let connector = Connector { servers: &servers, ..*connector };
        let client = connector.open(|_: Delivery<'_>| {}, false).await?;
        let result = self.apply(&connector, &client, &request).await;
        connector::close(&client).await;
        let text = result?;
        print_lines(&mut std::io::stdout().lock(), &text)?;
        Ok(())
    }

    /// Returns the command that adds one member, and removes another in the same step.
    pub fn adding(member: &Member, leaving: Option<u8>, wait: Duration) -> ReconfigCommand {
        let add = vec![member_lines(std::slice::from_ref(member)).trim().into()];
        let remove = Vec::from_iter(leaving);
        ReconfigCommand { add, remove, members: None, if_version: None, wait }
    }

    /// Makes the change in an open session, and returns the new configuration.
    pub async fn send(
        &self,
        connector: &Connector<'_>,
        client: &Client,
    ) -> Result<String, Failure> {
        self.apply(connector, client, &self.request()?).await
    }

    fn request(&self) -> Result<ReconfigRequest, Failure> {
        let joined = |list: &[String]| (!list.is_empty()).then(|| list.join(","));
        let leaving: Vec<String> = self.remove.iter().map(u8::to_string).collect();
        let members = self.members.as_deref().map(read_members).transpose()?;
        let (joining, leaving) = (joined(&self.add), joined(&leaving));
        Ok(ReconfigRequest { joining, leaving, members, from_version: self.if_version })
    }

    /// Waits for new members to catch up, then sends the request until the ensemble accepts it.
    async fn apply(
        &self,
        connector: &Connector<'_>,
        client: &Client,
        request: &ReconfigRequest,
    ) -> Result<String, Failure> {
        let deadline = Instant::now() + self.wait;
        let mut last_status = String::new();
        // The leader requires only a quorum of the new configuration to be in sync. Waiting for all
        // new members avoids adding voters that cannot acknowledge writes yet.
        while Instant::now() < deadline {
            let current = config::read(client).await?;
            let known = members_by_number(current.lines());
            let is_new = |member: &Member| !known.contains_key(&member.server_id.byte());
            let not_serving = not_serving(connector, &current, request, is_new).await;
            if not_serving.is_empty() {
                break;
            }
            print_status(&mut last_status, waiting_for(&not_serving));
            sleep(RETRY_INTERVAL).await;
        }
        loop {
            let reply = client.reconfig(
                request.joining.as_deref(),
                request.leaving.as_deref(),
                request.members.as_deref(),
                request.from_version,
            );
            let error = match reply.await {
                Ok((data, _)) => return Ok(config_text(data)),
                Err(error) => error,
            };
            let reason = match error.code() {
                Some(ErrorCode::NewConfigNoQuorum) => {
                    self.explain_no_quorum(connector, client, request).await
                }
                Some(ErrorCode::ReconfigInProgress) => {
                    "waiting for another reconfiguration to finish".into()
                }
                _ => return self.resolve_failure(client, request, error).await,
            };
            if Instant::now() >= deadline {
                return Err(Failure::failed(format!(
                    "{CONFIG_PATH}: reconfiguration failed: timed out {reason}"
                )));
            }
            print_status(&mut last_status, reason);
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns which voters of the new configuration are not in sync, as far as this client can
    /// tell.
    async fn explain_no_quorum(
        &self,
        connector: &Connector<'_>,
        client: &Client,
        request: &ReconfigRequest,
    ) -> String {
        let current = config::read(client).await.unwrap_or_default();
        let not_serving = not_serving(connector, &current, request, Member::votes).await;
        if not_serving.is_empty() {
            return "waiting for a quorum of the new members to catch up: some \
                    do not follow this ensemble's leader (see their logs)"
                .into();
        }
        waiting_for(&not_serving)
    }

    /// Handles an error that a retry cannot fix. After a lost connection the request may still have
    /// succeeded.
    async fn resolve_failure(
        &self,
        client: &Client,
        request: &ReconfigRequest,
        error: Error,
    ) -> Result<String, Failure> {
        if error.code().is_none() && error.is_outage() {
            // The leader may have left the ensemble because of this request.
            let now = config::read(client).await?;
            if is_applied(&now, request) {
                return Ok(now);
            }
            return Err(Failure::failed(format!(
                "{CONFIG_PATH}: configuration unchanged, try again: {error}"
            )));
        }
        let version = match error.code() {
            Some(ErrorCode::BadVersion) => config::read(client).await.unwrap_or_default(),
            _ => String::new(),
        };
        Err(Failure::operation(CONFIG_PATH, error, |code| hint(code, &version)))
    }
}

fn waiting_for(members: &[String]) -> String {
    format!("waiting for {} to catch up", members.join(" and "))
}

/// Prints a status message if it differs from the last one.
fn print_status(last: &mut String, status: String) {
    if status != *last {
        print_message(&status);
        *last = status;
    }
}

/// Returns those of the `wanted` members after a request that are not serving clients, each with
/// the reason. Only the leader can judge a member without a known address.
async fn not_serving(
    connector: &Connector<'_>,
    current: &str,
    request: &ReconfigRequest,
    wanted: impl Fn(&Member) -> bool,
) -> Vec<String> {
    let after = members_after(current, request);
    let all: Vec<_> = current.lines().flat_map(parse_line).chain(after.values().cloned()).collect();
    let mut found = Vec::new();
    for (number, member) in after.iter().filter(|(_, member)| wanted(member)) {
        let trouble =
            probe_addresses(candidates(connector, member, &all).await, connector.tls).await;
        found.extend(trouble.map(|trouble| format!("server.{number} ({trouble})")));
    }
    found
}

/// Returns what is wrong at the first address, unless the server serves at any of them.
async fn probe_addresses(addresses: Vec<String>, tls: Option<&ClientTls>) -> Option<String> {
    let mut first = None;
    for address in addresses {
        first.get_or_insert(match four_letter_word(&address, "srvr", tls).await {
            Ok(text) if answer::is_serving(&text) => return None,
            Ok(_) => format!("{address}: not serving"),
            Err(error) => format!("{address}: {error}"),
        });
    }
    first
}

fn hint(code: ErrorCode, current: &str) -> Option<String> {
    let hint = match code {
        ErrorCode::ReconfigDisabled => {
            "set reconfigEnabled=true on every server and restart them one at a time"
        }
        ErrorCode::Unimplemented => {
            "the server is standalone: to make it an ensemble of one, restart it with \
             standaloneEnabled=false and a server.N=… line for itself"
        }
        ErrorCode::NoAuth => {
            "authenticate as superuser: with an administrator's certificate, or with --auth \
             digest:super:PASSWORD if the servers have \
             DigestAuthenticationProvider.superDigest set"
        }
        ErrorCode::BadArguments => {
            "see the leader's log for the reason; members have the form \
             server.N=HOST:QUORUM_PORT:ELECTION_PORT[:participant|observer][;CLIENT_PORT] with unique \
             numbers and addresses, and at least one participant must remain, two with \
             standaloneEnabled=true; members with groups can only be changed with --members"
        }
        ErrorCode::BadVersion => {
            let version = current.lines().find_map(|line| line.strip_prefix("version="));
            return Some(format!(
                "the current version is {}; see 'znode config'",
                version.unwrap_or("unknown")
            ));
        }
        _ => return None,
    };
    Some(hint.into())
}

fn config_text(data: Option<Bytes>) -> String {
    String::from_utf8_lossy(data.as_deref().unwrap_or_default()).into_owned()
}

fn read_members(file: &std::path::Path) -> Result<String, Failure> {
    let text = if file.as_os_str() == "-" {
        text_file::read_at_most(std::io::stdin(), text_file::LENGTH_MAX)
    } else {
        text_file::read(file)
    };
    let text = text.and_then(|bytes| String::from_utf8(bytes).map_err(std::io::Error::other));
    let text =
        text.map_err(|error| Failure::failed(format!("cannot read {}: {error}", file.display())))?;
    if !text.lines().any(|line| line.trim_start().starts_with("server.")) {
        let reason = format!("{}: no server.N=… line found", file.display());
        return Err(Failure::usage(reason));
    }
    Ok(text)
}

/// Parses `server.N=…` lines into a map by number.
fn members_by_number<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<u8, Member> {
    lines.flat_map(parse_line).map(|member| (member.server_id.byte(), member)).collect()
}

/// Returns the members after a request.
fn members_after(current: &str, request: &ReconfigRequest) -> BTreeMap<u8, Member> {
    if let Some(members) = &request.members {
        return members_by_number(members.split(['\n', ',']));
    }
    let mut members = members_by_number(current.lines());
    for number in request.leaving.iter().flat_map(|list| list.split(',')) {
        members.retain(|member, _| number.parse() != Ok(*member));
    }
    members.extend(members_by_number(request.joining.iter().flat_map(|list| list.split(','))));
    members
}

/// Returns the `group.N` lines and the `weight.N` lines that differ from 1, in a normal form.
fn vote_lines(config: &str) -> BTreeSet<String> {
    let lines = config.split(['\n', ',']).filter_map(|line| line.split_once('='));
    let votes = lines.filter_map(|(key, value)| {
        let mut servers: Vec<&str> = value.split(':').map(str::trim).collect();
        servers.sort_unstable();
        let is_vote = key.trim().starts_with("group.")
            || (key.trim().starts_with("weight.") && servers != ["1"]);
        is_vote.then(|| format!("{}={}", key.trim(), servers.join(":")))
    });
    votes.collect()
}

/// Returns whether a configuration has the numbers, roles and groups that a request leads to.
fn is_applied(current: &str, request: &ReconfigRequest) -> bool {
    let shape = |members: BTreeMap<u8, Member>| -> Vec<(u8, MemberRole)> {
        members.into_iter().map(|(number, member)| (number, member.role)).collect()
    };
    shape(members_by_number(current.lines())) == shape(members_after(current, request))
        && request.members.as_ref().is_none_or(|members| vote_lines(members) == vote_lines(current))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CURRENT: &str = "server.1=a:1:2:participant;3\nserver.2=b:1:2:participant;3\nversion=9";

    fn request(
        joining: Option<&str>,
        leaving: Option<&str>,
        members: Option<&str>,
    ) -> ReconfigRequest {
        let owned = |text: Option<&str>| text.map(str::to_string);
        let (joining, leaving, members) = (owned(joining), owned(leaving), owned(members));
        ReconfigRequest { joining, leaving, members, from_version: None }
    }

    #[test]
    fn the_members_after_a_request_are_predicted() {
        let numbers = |request: &ReconfigRequest| {
            members_after(CURRENT, request).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(numbers(&request(Some("server.3=c:1:2;3"), Some("1"), None)), [2, 3]);
        assert_eq!(numbers(&request(None, Some("2,7"), None)), [1]);
        let all = "server.4=d:1:2;3\n# none\nserver.5=e:1:2;3";
        assert_eq!(numbers(&request(None, None, Some(all))), [4, 5]);
        assert!(!is_applied(CURRENT, &request(None, Some("2"), None)));
        assert!(is_applied(CURRENT, &request(None, Some("7"), None)));
        assert!(!is_applied(CURRENT, &request(Some("server.2=b:1:2:observer;3"), None, None)));
        let (grouped, weighted) =
            (format!("{CURRENT}\ngroup.1=2:1"), format!("{CURRENT}\ngroup.1=1:2\nweight.1=2"));
        assert!(!is_applied(CURRENT, &request(None, None, Some(&grouped))));
        let written = grouped.replace("2:1", "1:2") + "\nweight.1=1\nweight.2=1";
        assert!(is_applied(&written, &request(None, None, Some(&grouped))));
        assert!(!is_applied(&written, &request(None, None, Some(&weighted))));
    }

    #[test]
    fn invalid_members_and_versions_are_usage_errors() {
        assert!(parse_server("server.0=a:1:2;3").is_ok());
        for (text, named) in [("4=a:1:2;3", "server.N="), ("server.4=0.0.0.0:1:2", "wildcard")] {
            assert!(parse_server(text).unwrap_err().contains(named), "{text}");
        }
        assert_eq!(parse_version("0x100000003"), Ok(Zxid(0x1_0000_0003)));
        assert!(parse_version("latest").is_err());
    }
}
