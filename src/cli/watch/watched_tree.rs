//! A change in a watched tree, which a stream or a mirror reports.

pub use znodefs_client::recipe::ChangeKind;
use znodefs_wire::Zxid;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeChange {
    pub kind: ChangeKind,
    pub path: String,
    /// The transaction; `None` if unknown, as for deletions during an outage.
    pub zxid: Option<Zxid>,
}
