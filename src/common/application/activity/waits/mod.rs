//! Finds out what an unchanged application is waiting for, from its TCP sockets and its process titles.
//!
//! A long poll looks like a hang. These states therefore only explain, and must never cause an action or an alert.

mod connections;
mod scan;
mod titles;

use std::fmt;

use serde_derive::{Deserialize, Serialize};

pub use self::scan::{WaitsByInstance, scan};
use crate::cli::units;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum WaitKind {
    /// The instance has sent a request to `peer`, which is `HOST:PORT`.
    Response {
        peer: String,
    },
    /// The packets to `peer` are not acknowledged.
    Network {
        peer: String,
    },
    UnansweredRequest,
    /// No connection to `peer` has been used while requests hang, as in a pool that has leaked them.
    UnusedConnections {
        peer: String,
    },
    /// A PostgreSQL session waits for a lock.
    Lock,
    IdleTransaction,
    /// Stands for the waits that a full list omits.
    Omitted,
}

/// The connections or sessions of an instance that are in the same state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedWait {
    #[serde(flatten)]
    pub kind: WaitKind,
    pub count: u32,
    /// The longest wait, or the shortest time without use. The kernel has no times for Unix sockets and for lost packets.
    pub age_seconds: Option<u64>,
}

/// Continues a sentence that starts with the name of the instance.
impl fmt::Display for ObservedWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |noun: &str| format!("{} {noun}{}", self.count, if self.count == 1 { "" } else { "s" });
        let age = self.age_seconds.map(units::seconds);
        match &self.kind {
            WaitKind::Response { peer } => {
                write!(f, "has waited {} for {peer}", age.unwrap_or_default())?;
                return match self.count {
                    1 => Ok(()),
                    count => write!(f, " ({count} connections)"),
                };
            }
            WaitKind::UnusedConnections { peer } => {
                return write!(
                    f,
                    "holds {} to {peer}, all unused for {}",
                    counted("connection"),
                    age.unwrap_or_default()
                );
            }
            WaitKind::Network { peer } => write!(f, "cannot reach {peer}"),
            WaitKind::UnansweredRequest => write!(f, "has {} unanswered", counted("request")),
            WaitKind::Omitted => write!(f, "has {}", counted("more wait")),
            WaitKind::Lock => write!(f, "has {} waiting for a lock", counted("session")),
            WaitKind::IdleTransaction => write!(f, "has {} idle in transaction", counted("session")),
        }?;
        let bound = if self.count == 1 { "" } else { "up to " };
        age.map_or(Ok(()), |age| write!(f, " for {bound}{age}"))
    }
}
