//! The result of `lithos snapshot`.

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

pub const EXIT_PAUSE_EXCEEDED: i32 = 10;

#[derive(Serialize, Deserialize)]
pub struct SnapshotSummary {
    pub method: SnapshotMethod,
    pub taken_at: UnixTime,
    pub pause_ms: u64,
    /// The total length of the regular files. A file with several hard links counts once.
    pub bytes: u64,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotMethod {
    Btrfs,
    Mirror,
}
