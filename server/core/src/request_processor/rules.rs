//! Enforces access rules ([`znodefs_wire::role::rule`]): decides which ACL a new or changed znode
//! gets, and keeps the rules themselves intact. No I/O.

use std::sync::Arc;

use znodefs_file_view::permission::search_bits;
use znodefs_wire::request::CreateRequest;
use znodefs_wire::role::rule;
use znodefs_wire::role::{self, Role};
use znodefs_wire::{Acl, ErrorCode, Permissions, path};

use super::outstanding::NodeState;
use super::roles::{inherited_acl, shared_acl};
use super::{RequestContext, RequestProcessor};
use crate::rights::{Creation, Rights};
use crate::tree::{OwnerKind, access};

/// The most warnings about refused ACLs in each [`WARNING_PERIOD_MS`].
const WARNINGS_MAX: u32 = 10;
const WARNING_PERIOD_MS: i64 = 60_000;

/// Logs why an ACL was refused. Its client has every permission that the request needs, so `NoAuth`
/// alone misleads.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    period: i64,
    warnings: u32,
}

impl Refusals {
    /// Returns the error for the ACL `asked`, which contradicts the rule's ACL `ruled`.
    fn refuse(
        &mut self,
        context: &RequestContext<'_>,
        path: &str,
        ruled: &[Acl],
        asked: &[Acl],
    ) -> ErrorCode {
        let period = context.time_ms / WARNING_PERIOD_MS;
        if period != self.period {
            *self = Refusals { period, warnings: 0 };
        }
        if self.warnings < WARNINGS_MAX {
            self.warnings += 1;
            tracing::warn!(
                host = %context.rights.host(),
                %path,
                rule = %rule::top_of(ruled).unwrap_or_default(),
                acl = %Acl::format_list(&Acl::without_hashes(asked)),
                "rejected an ACL that differs from the access rule (let the client set no ACLs, as \
                 with Kafka's zookeeper.set.acl=false, or remove the rule with `znode access --remove`)"
            );
        }
        ErrorCode::NoAuth
    }
}

/// Returns the ACL of a mount's status report. It has the subject of the host's certificate, so a
/// host cannot report in another's name.
fn report_acl(rights: &Rights) -> Arc<[Acl]> {
    let permissions = Permissions::READ.union(Permissions::WRITE);
    let own = rights.subject().map(|id| Acl { permissions, scheme: "x509".into(), id: id.into() });
    own.into_iter().chain([Acl::world(Permissions::READ)]).collect()
}

/// Returns whether an ACL has a `rule:TOP` entry whose `TOP` is `path` or an ancestor.
fn has_mark_for(acl: &[Acl], path: &str) -> bool {
    rule::top_of(acl).is_some_and(|top| path::is_within(path, &top))
}

/// Returns the ACL to store for a znode that no access rule covers. A requested `rule:TOP` entry is
/// stripped, unless the superuser sends it and `path` is at or below `TOP`.
fn outside_of_rules(
    context: &RequestContext<'_>,
    path: &str,
    asked: Arc<[Acl]>,
) -> Result<Arc<[Acl]>, ErrorCode> {
    if !rule::is_ruled(&asked) || context.rights.may_set_rules() && has_mark_for(&asked, path) {
        return Ok(asked);
    }
    let released = rule::released(&asked);
    // An empty list would be open to everyone.
    if released.is_empty() { Err(ErrorCode::InvalidAcl) } else { Ok(released.into()) }
}

/// Returns whether the ACL `asked` of a new znode denies access that the rule's ACL `ruled` grants.
/// An ACL with a `rule:` entry never does: it asks to inherit. For ephemeral znodes only READ is
/// compared, since lock contenders are created read-only.
fn is_narrower(asked: &[Acl], ruled: &[Acl], kind: OwnerKind) -> bool {
    let covers = |permission| rule::covers(asked, ruled, permission);
    !(rule::is_ruled(asked)
        || covers(Permissions::READ) && (kind.is_ephemeral() || covers(Permissions::WRITE)))
}

fn is_own_host(context: &RequestContext<'_>, entry: &Acl) -> bool {
    entry.scheme == "x509" && context.rights.subject() == Some(entry.id.as_str())
}

/// Returns whether `asked` grants exactly what the rule's ACL `ruled` does. An extra entry for the
/// client's own certificate is ignored: mounts that predate rules add one.
fn keeps_rule(context: &RequestContext<'_>, asked: &[Acl], ruled: &[Acl]) -> bool {
    let grants = |entry: &&Acl| entry.permissions.0 != 0;
    ruled.iter().filter(grants).all(|entry| asked.contains(entry))
        && asked
            .iter()
            .filter(grants)
            .all(|entry| ruled.contains(entry) || is_own_host(context, entry))
}

/// Returns whether `asked` grants less than `old` to others than the client's own host.
fn takes_rights_away(context: &RequestContext<'_>, old: &[Acl], asked: &[Acl]) -> bool {
    let lacks = |identity: &Acl, had: i32| had & !rule::permissions_of(asked, identity).0 != 0;
    old.iter().filter(|entry| !is_own_host(context, entry)).any(|entry| {
        let had = entry.permissions.0;
        if entry.scheme != "world" {
            return lacks(entry, had);
        }
        // Outside of rules, only writers can use more than READ.
        lacks(entry, had & Permissions::READ.0) || lacks(&Role::Writer.acl(entry.permissions), had)
    })
}

impl RequestProcessor {
    /// Fails if a client other than the superuser takes rights away from the root, or from a
    /// directory above a rule. Mounts reach everything through these, so a mode that stops their users
    /// counts too.
    pub(super) fn check_passage(
        &self,
        context: &RequestContext<'_>,
        path: &str,
        node: &NodeState,
        asked: &[Acl],
    ) -> Result<(), ErrorCode> {
        let is_refused = self.options.schemes.contains(role::SCHEME)
            && !context.rights.may_set_rules()
            && (path == "/" || context.tree.rules_below(path).next().is_some())
            && (search_bits(&node.acl) & !search_bits(asked) != 0
                || !rule::is_ruled(&node.acl) && takes_rights_away(context, &node.acl, asked));
        if is_refused { Err(ErrorCode::NoAuth) } else { Ok(()) }
    }

    /// Checks that the client may create a znode, and returns its ACL.
    pub(super) fn acl_of_new(
        &mut self,
        context: &RequestContext<'_>,
        create: &CreateRequest<'_>,
        kind: OwnerKind,
        asked: Arc<[Acl]>,
        parent: &Arc<[Acl]>,
    ) -> Result<Arc<[Acl]>, ErrorCode> {
        let path = create.path;
        let creation = self.writer(context).may_create(create, kind, parent)?;
        let sets_rule = context.rights.may_set_rules() && !kind.is_ephemeral();
        let acl = match creation {
            Creation::Report => return Ok(report_acl(context.rights)),
            Creation::Marker => return outside_of_rules(context, path, asked),
            Creation::AboveQueues => return Ok(shared_acl().into()),
            Creation::InQueue => shared_acl(),
            Creation::Child if sets_rule && rule::is_top(&asked, path) => return Ok(asked),
            Creation::Child if rule::is_ruled(parent) => {
                if is_narrower(&asked, parent, kind) {
                    return Err(self.refusals.refuse(context, path, parent, &asked));
                }
                rule::applied(parent, &asked)
            }
            Creation::Child => {
                let asked = outside_of_rules(context, path, Arc::clone(&asked))?;
                match inherited_acl(context.rights, &asked, parent) {
                    Some(inherited) => inherited,
                    None => return Ok(asked),
                }
            }
        };
        self.count_expansion(
            access::encoded_length(&acl).saturating_sub(access::encoded_length(&asked)),
        )?;
        Ok(acl.into())
    }
}

/// Fails if a client other than the superuser deletes the top of an access rule.
pub(super) fn check_deletion(
    context: &RequestContext<'_>,
    path: &str,
    node: &NodeState,
) -> Result<(), ErrorCode> {
    let is_kept = rule::is_top(&node.acl, path) && !context.rights.may_set_rules();
    if is_kept { Err(ErrorCode::NoAuth) } else { Ok(()) }
}

/// Returns the ACL that an authorized `setACL` stores. Below an access rule only the metadata
/// entries may change, unless the superuser sends the override entry.
pub(super) fn changed_acl(
    refusals: &mut Refusals,
    context: &RequestContext<'_>,
    path: &str,
    node: &NodeState,
    asked: Arc<[Acl]>,
) -> Result<Arc<[Acl]>, ErrorCode> {
    if asked.iter().any(rule::is_override) {
        let acl: Vec<_> = asked.iter().filter(|one| !rule::is_override(one)).cloned().collect();
        let is_valid = !acl.is_empty() && (!rule::is_ruled(&acl) || has_mark_for(&acl, path));
        if !context.rights.may_set_rules() {
            return Err(ErrorCode::NoAuth);
        }
        return if is_valid { Ok(acl.into()) } else { Err(ErrorCode::InvalidAcl) };
    }
    if !rule::is_ruled(&node.acl) {
        outside_of_rules(context, path, asked)
    } else if keeps_rule(context, &asked, &node.acl) {
        Ok(rule::applied(&node.acl, &asked).into())
    } else {
        Err(refusals.refuse(context, path, &node.acl, &asked))
    }
}
