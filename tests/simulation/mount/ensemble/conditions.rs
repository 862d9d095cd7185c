//! Leaders that do not know the conditions on the identity of znodes, or that ignore some.

use bytes::Bytes;
use znodefs::wire::{Decoder, Request, condition};
use znodefs::{OpCode, Zxid};
use znodefs_tests::local_disk::LOCK;

use super::encode;
use crate::mount::mutations::Mutation;

/// Returns a write as the leader understands it. `is_new` tells whether it has the extension.
pub(super) fn as_understood(
    op_code: OpCode,
    body: &Bytes,
    is_new: bool,
    mutation: Option<Mutation>,
) -> Bytes {
    if is_new && mutation.is_none() {
        return body.clone();
    }
    let mut request = Request::decode(op_code, &mut Decoder::new(body)).expect("a request");
    let always = condition::path("/", Zxid(i64::MAX));
    let any_znode;
    match &mut request {
        Request::SetAcl { path, .. } => match condition::parse(path) {
            Some(_) if !is_new => *path = condition::PREFIX,
            Some((znode, _)) if mutation == Some(Mutation::IgnoreConditionsOfAcls) => {
                any_znode = condition::path(znode, Zxid(i64::MAX));
                *path = &any_znode;
            }
            _ => {}
        },
        Request::Multi(operations) => {
            let deletes = operations.iter().any(|it| matches!(it, Request::Delete { .. }));
            for operation in operations {
                let Request::Check { path, version } = operation else { continue };
                let Some((znode, _)) = condition::parse(path) else { continue };
                let is_of_lock = znode[1..] == *LOCK && !deletes;
                match mutation {
                    _ if !is_new => *path = condition::PREFIX,
                    Some(Mutation::IgnoreConditions) if !is_of_lock => {
                        (*path, *version) = (&always, -1)
                    }
                    Some(Mutation::IgnoreConditionsOfLocks) if is_of_lock => *path = &always,
                    Some(Mutation::IgnoreAclVersions) => *version = -1,
                    _ => {}
                }
            }
        }
        _ => {}
    }
    encode(&request)
}
