//! Reads one replica's answer to a query about the past.

use std::time::Duration;

use bytes::BytesMut;
use znodefs_client::{Client, Error, Operations};
use znodefs_common::history::{End, NEXT_PATH, Query, Record, Refusal};
use znodefs_wire::{ErrorCode, Zxid};

/// The pauses before a query is repeated because its key has another one, which may be about to end.
/// Together they outlast a query whose client has stopped reading.
const PAUSES_MS: [u64; 10] = [10, 20, 50, 100, 200, 500, 1000, 2000, 3000, 3000];

pub struct Answer<'a> {
    client: &'a Client,
    /// The path that starts the query.
    start: String,
    is_started: bool,
    refusals: usize,
    stream: BytesMut,
}

#[derive(Debug, thiserror::Error)]
pub enum Interruption {
    /// Asking again may help.
    #[error("the server has dropped the query")]
    Dropped,
    #[error("it needs znoded (Apache ZooKeeper has no history)")]
    Unsupported,
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for Interruption {
    fn from(error: Error) -> Interruption {
        match (error.code(), &error) {
            (Some(ErrorCode::NoNode), _) => Interruption::Unsupported,
            (_, Error::ConnectionLoss { .. } | Error::SessionExpired) => Interruption::Dropped,
            _ => Interruption::Failed(error.to_string()),
        }
    }
}

impl<'a> Answer<'a> {
    /// The client must have no chroot, and no other query.
    pub fn new(client: &'a Client, query: &Query) -> Answer<'a> {
        Answer {
            client,
            start: query.path(),
            is_started: false,
            refusals: 0,
            stream: BytesMut::new(),
        }
    }

    /// Returns the records of the next reply, which may be none.
    pub async fn next_records(&mut self) -> Result<Vec<Record>, Interruption> {
        let path = if self.is_started { NEXT_PATH } else { &self.start };
        let (data, stat) = self.client.get_data(path, false).await?;
        self.is_started = true;
        // On other servers, anyone may have created a znode with that path.
        if stat.czxid != Zxid::ZERO {
            return Err(Interruption::Unsupported);
        }
        self.stream.extend_from_slice(&data.ok_or(Interruption::Dropped)?);

        let records = std::iter::from_fn(|| Record::take(&mut self.stream).transpose());
        let records = records.collect::<Result<Vec<_>, _>>();
        let records =
            records.map_err(|why| Interruption::Failed(format!("malformed reply: {why}")))?;
        if let [Record::End(End::Refused(Refusal::Busy))] = records[..]
            && let Some(pause_ms) = PAUSES_MS.get(self.refusals)
        {
            tokio::time::sleep(Duration::from_millis(*pause_ms)).await;
            (self.is_started, self.refusals) = (false, self.refusals + 1);
            return Ok(Vec::new());
        }
        Ok(records)
    }

    pub async fn all(mut self) -> Result<(Vec<Record>, End), Interruption> {
        let mut all = Vec::new();
        loop {
            for record in self.next_records().await? {
                match record {
                    Record::End(end) => return Ok((all, end)),
                    record => all.push(record),
                }
            }
        }
    }
}
