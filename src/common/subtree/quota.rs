//! The znodes in which servers keep quotas, and whether transactions stay within their hard limits.

use std::collections::{BTreeMap, HashMap};

use znodefs_client::{Client, Error};
use znodefs_wire::{ErrorCode, Request, Response, path};

use super::writes::Write;
use super::{WriteError, absolute, ancestry, if_exists};

pub const QUOTAS: &str = "/zookeeper/quota";
pub const LIMITS: &str = "zookeeper_limits";
pub const USAGE: &str = "zookeeper_stats";

/// The numbers in a znode of limits or of usage; `None` for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    pub count: Option<u64>,
    pub bytes: Option<u64>,
    pub hard_count: Option<u64>,
    pub hard_bytes: Option<u64>,
}

impl Amounts {
    /// Parses `count=N,bytes=M=;byteHardLimit=X;countHardLimit=Y`, where -1 is no limit.
    pub fn parse(data: &[u8]) -> Amounts {
        let text = String::from_utf8_lossy(data);
        let number = |key: &str| {
            let mut pairs = text.split([',', ';']).map(|pair| pair.trim().split('='));
            pairs
                .find_map(|mut pair| pair.next().filter(|name| *name == key).and(pair.next()))?
                .parse()
                .ok()
        };
        Amounts {
            count: number("count"),
            bytes: number("bytes"),
            hard_count: number("countHardLimit"),
            hard_bytes: number("byteHardLimit"),
        }
    }

    /// Returns whether so many more znodes and bytes would pass a hard limit.
    fn rejects(&self, count: i64, bytes: i64) -> bool {
        let passes = |used: Option<u64>, added: i64, limit: Option<u64>| {
            let total = used.unwrap_or_default().saturating_add_signed(added);
            added != 0 && limit.is_some_and(|limit| total > limit)
        };
        passes(self.count, count, self.hard_count) || passes(self.bytes, bytes, self.hard_bytes)
    }

    /// Formats the data of a znode. The `=` after the bytes hides the rest from old servers.
    pub fn format(self) -> String {
        let [count, bytes, hard_count, hard_bytes] =
            [self.count, self.bytes, self.hard_count, self.hard_bytes]
                .map(|number| number.map_or("-1".into(), |number| number.to_string()));
        format!(
            "count={count},bytes={bytes}=;byteHardLimit={hard_bytes};countHardLimit={hard_count}"
        )
    }
}

/// Hard limits with the usage in place of the soft ones, by their paths without a chroot.
#[derive(Clone, Default)]
pub(super) struct HardQuotas(HashMap<String, Amounts>);

impl HardQuotas {
    /// Reads the quotas above, at and below `top`, as far as the client may.
    pub(super) async fn read(client: &Client, top: &str) -> Result<HardQuotas, Error> {
        let top = absolute(client.chroot(), top);
        let mut quotas = HardQuotas::default();
        let mut unvisited = vec![String::new()];
        while let Some(limited) = unvisited.pop() {
            let znode = format!("{QUOTAS}{limited}");
            let list = Request::GetChildren2 { path: &znode, watch: false };
            let Some(Response::Children { names, .. }) = ask(client, list).await? else { continue };
            if names.iter().any(|name| name == USAGE) {
                let limits = amounts(client, &path::join(&znode, LIMITS)).await?;
                if limits.hard_count.or(limits.hard_bytes).is_some() {
                    let Amounts { count, bytes, .. } =
                        amounts(client, &path::join(&znode, USAGE)).await?;
                    quotas.0.insert(limited.clone(), Amounts { count, bytes, ..limits });
                }
            }
            let names = names.iter().filter(|name| *name != LIMITS && *name != USAGE);
            let children = names.map(|name| format!("{limited}/{name}"));
            let is_related =
                |child: &String| path::is_within(child, &top) || path::is_within(&top, child);
            unvisited.extend(children.filter(is_related));
        }
        Ok(quotas)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the paths whose quotas one more znode can pass, each with the length of its data.
    pub(super) fn shortest_rejected(&self) -> impl Iterator<Item = (&str, usize)> {
        self.0.iter().filter_map(|(path, quota)| {
            let room = if quota.rejects(1, 0) {
                0
            } else {
                quota.hard_bytes?.saturating_sub(quota.bytes.unwrap_or_default())
            };
            Some((path.as_str(), usize::try_from(room).ok()?.checked_add(1)?))
        })
    }

    /// Fails if servers that enforce the quotas would reject one of these consecutive transactions.
    /// Apache ZooKeeper adds each operation to the usage before its transaction, and `znoded` their sum.
    pub(super) fn admit<'w>(
        mut self,
        client: &Client,
        transactions: impl Iterator<Item = &'w [Write<'w>]>,
    ) -> Result<(), WriteError> {
        for transaction in transactions {
            let before = self.0.clone();
            let mut sums = BTreeMap::new();
            for write in transaction {
                let path = absolute(client.chroot(), write.path);
                let covering = ancestry(&path).find_map(|path| before.get_key_value(path));
                let Some((limited, quota)) = covering else { continue };
                let (count, bytes) = write.growth();
                if count >= 0 && quota.rejects(count, bytes) {
                    return Err(refusal(write.path, limited));
                }
                let (sum_count, sum_bytes, last) =
                    sums.entry(limited).or_insert((0, 0, write.path));
                *sum_count += count;
                *sum_bytes += bytes;
                if count > 0 || bytes > 0 {
                    *last = write.path;
                }
            }
            for (limited, (count, bytes, last)) in sums {
                if before[limited].rejects(count.max(0), bytes.max(0)) {
                    return Err(refusal(last, limited));
                }
                self.0.entry(limited.clone()).and_modify(|quota| {
                    quota.count = quota.count.map(|used| used.saturating_add_signed(count));
                    quota.bytes = quota.bytes.map(|used| used.saturating_add_signed(bytes));
                });
            }
        }
        Ok(())
    }
}

fn refusal(path: &str, limited: &str) -> WriteError {
    let code = ErrorCode::QuotaExceeded;
    WriteError::refused(
        path,
        format!("{code} (raise the hard limit of {limited} with 'znode quota')"),
    )
}

/// Reads outside the chroot; `None` if the znode is missing or closed to the client.
async fn ask(client: &Client, request: Request<'_>) -> Result<Option<Response>, Error> {
    match client.submit_absolute(&request).await {
        Err(error) if error.code() == Some(ErrorCode::NoAuth) => Ok(None),
        reply => Ok(if_exists(reply)?.map(|reply| reply.response)),
    }
}

async fn amounts(client: &Client, path: &str) -> Result<Amounts, Error> {
    Ok(match ask(client, Request::GetData { path, watch: false }).await? {
        Some(Response::Data { data: Some(data), .. }) => Amounts::parse(&data),
        _ => Amounts::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_have_the_format_of_zookeeper() {
        let text = "count=4,bytes=-1=;byteHardLimit=10;countHardLimit=7";
        let limits =
            Amounts { count: Some(4), bytes: None, hard_count: Some(7), hard_bytes: Some(10) };
        assert_eq!((Amounts::parse(text.as_bytes()), limits.format()), (limits, text.into()));
        assert_eq!(Amounts::parse(b"count=-1,bytes=5").bytes, Some(5));
        assert_eq!(Amounts::parse(b"count,=,\xff"), Amounts::default());
    }
}
