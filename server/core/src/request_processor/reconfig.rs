//! Turns `reconfig` requests into transactions, with checks in ZooKeeper's order
//! (`PrepRequestProcessor`, `OpCode.reconfig`). `zab::reconfiguration` implements the effect of the
//! transaction on the ensemble. No I/O.

use bytes::Bytes;
use tracing::{info, warn};
use znodefs_wire::membership::{
    Member, conflict, member_lines, parse_line, parse_members, secure_address,
};
use znodefs_wire::{ErrorCode, SessionId, Zxid};

use super::{EpochUsedUp, RequestContext, RequestProcessor};
use crate::tree::CONFIG_PATH;
use crate::txn::{Txn, TxnBody, TxnOrigin};
use crate::zab::{Ensemble, ServerId};

/// The state of the ensemble as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnsembleView {
    /// The members of the committed configuration.
    pub members: Vec<Member>,
    /// The version of this configuration.
    pub version: Zxid,
    /// Whether another configuration is proposed but not yet committed.
    pub changes: bool,
    /// The leader and all learners that are up to date, whether or not they are members.
    pub synced: Vec<ServerId>,
    /// Whether a server that is the only participant starts in standalone mode
    /// (`standaloneEnabled`).
    pub standalone_enabled: bool,
}

/// The fields of a `reconfig` request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reconfiguration<'a> {
    pub joining: Option<&'a str>,
    pub leaving: Option<&'a str>,
    pub new_members: Option<&'a str>,
    pub current_config_id: i64,
}

impl RequestProcessor {
    /// Updates the state of the ensemble. A standalone server never calls this.
    pub fn set_ensemble(&mut self, view: EnsembleView) {
        self.ensemble = Some(view);
    }

    /// Checks that a replica can take over from this leader.
    pub fn check_successor(&self, successor: ServerId) -> Result<(), ErrorCode> {
        let view = self.ensemble.as_ref().ok_or(ErrorCode::BadArguments)?;
        if !view.members.iter().any(|member| member.server_id == successor && member.votes()) {
            return Err(ErrorCode::BadArguments);
        }
        if view.changes || self.reconfiguring.is_some() {
            return Err(ErrorCode::ReconfigInProgress);
        }
        view.synced.contains(&successor).then_some(()).ok_or(ErrorCode::NewConfigNoQuorum)
    }

    pub(super) fn reconfig(
        &mut self,
        context: &RequestContext<'_>,
        request: Reconfiguration<'_>,
    ) -> Result<TxnBody, ErrorCode> {
        if !self.options.reconfig_enabled {
            return Err(ErrorCode::ReconfigDisabled);
        }
        self.sessions.check(context.tree, context.session_id, context.owner)?;
        let view = self.ensemble.as_ref().ok_or(ErrorCode::Unimplemented)?;
        if view.changes || self.reconfiguring.is_some() {
            return Err(ErrorCode::ReconfigInProgress);
        }
        let expected = request.current_config_id;
        if expected != -1 && Zxid(expected) != view.version {
            return Err(ErrorCode::BadVersion);
        }
        if !context.rights.role_may_change(CONFIG_PATH) {
            return Err(ErrorCode::NoAuth);
        }
        let node = self.node(context, CONFIG_PATH)?;
        let permitted =
            context.rights.may_operate(&node.acl).then_some(()).ok_or(ErrorCode::NoAuth);
        // ZooKeeper accepts such IDs and then checks the permission.
        if parts(request.new_members.or(request.joining)).any(has_large_id) {
            permitted?;
        }
        let members = view.changed(&request).map_err(|reason| {
            warn!(%reason, "reconfiguration rejected");
            ErrorCode::BadArguments
        })?;
        let missing = view.missing(&members);
        if !missing.is_empty() {
            let missing = missing.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            warn!(
                %missing,
                "reconfiguration rejected: no quorum of the new configuration is up to date"
            );
            return Err(ErrorCode::NewConfigNoQuorum);
        }
        permitted?;
        let requested = parts(request.new_members.or(request.joining)).flat_map(str::lines);
        for line in requested.filter(|line| secure_address(line).is_some()) {
            warn!(
                line,
                "the address for TLS is not stored: a member opens the one in its own zoo.cfg"
            );
        }
        let lines = member_lines(&members);
        info!(
            members = %lines.trim().replace('\n', ", "), zxid = %context.zxid,
            "reconfiguration proposed"
        );
        self.reconfiguring = Some(context.zxid);
        Ok(body(lines, context.zxid))
    }

    /// Prepares the transaction with which the first leader of an ensemble adds the configuration
    /// from its files to the replicated state.
    pub fn prepare_configuration(&mut self, lines: &str, time_ms: i64) -> Result<Txn, EpochUsedUp> {
        let zxid = self.next_zxid()?;
        self.reconfiguring = Some(zxid);
        let (session_id, origin) = (SessionId(0), TxnOrigin::default());
        let body = body(lines.to_string(), zxid);
        Ok(Txn { zxid, session_id, xid: 0, origin, time_ms, body })
    }
}

fn body(members: String, version: Zxid) -> TxnBody {
    let data = Bytes::from(format!("{members}version={:x}", version.0));
    TxnBody::Reconfig { members, data }
}

impl EnsembleView {
    /// Returns the members after a change, or a description of what is wrong with it.
    fn changed(&self, request: &Reconfiguration<'_>) -> Result<Vec<Member>, String> {
        let mut members = match request.new_members {
            Some(text) => parse_members(text)?,
            None => self.changed_in_part(request.joining, request.leaving)?,
        };
        members.sort_by_key(|member| member.server_id);
        if let Some(conflict) = conflict(&members) {
            return Err(conflict);
        }
        let voters = members.iter().filter(|member| member.votes()).count();
        if voters == 0 {
            return Err("no participants left".into());
        }
        if voters == 1 && self.standalone_enabled {
            return Err("only one participant left, which requires standaloneEnabled=false".into());
        }
        Ok(members)
    }

    fn changed_in_part(
        &self,
        joining: Option<&str>,
        leaving: Option<&str>,
    ) -> Result<Vec<Member>, String> {
        if self.members.iter().any(|member| member.vote.is_some()) {
            return Err("the members have groups: send all server, group and weight lines".into());
        }
        let mut members = self.members.clone();
        for text in parts(leaving) {
            let leaving: ServerId = text.parse()?;
            members.retain(|member| member.server_id != leaving);
        }
        let mut joined: Vec<ServerId> = Vec::new();
        for text in parts(joining) {
            let member = parse_line(text)?;
            if joined.contains(&member.server_id) {
                return Err(format!("duplicate server.{}", member.server_id));
            }
            joined.push(member.server_id);
            members.retain(|other| other.server_id != member.server_id);
            members.push(member);
        }
        Ok(members)
    }

    /// Returns the voters that are not up to date if the others are no quorum.
    fn missing(&self, members: &[Member]) -> Vec<ServerId> {
        let ensemble = Ensemble::of_members(Zxid::ZERO, members);
        if ensemble.has_quorum(|id| self.synced.contains(&id)) {
            Vec::new()
        } else {
            ensemble.voters().iter().copied().filter(|id| !self.synced.contains(id)).collect()
        }
    }
}

fn parts(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(',').map(str::trim).filter(|part| !part.is_empty())
}

/// Returns whether a `server.N` line has an ID above 255.
fn has_large_id(line: &str) -> bool {
    let id = line.strip_prefix("server.").and_then(|rest| rest.split_once('='));
    id.and_then(|(id, _)| id.trim().parse::<u64>().ok()).is_some_and(|id| id > u64::from(u8::MAX))
}
