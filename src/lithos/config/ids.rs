//! Ranges and maps of user and group ids.

use serde_derive::{Deserialize, Serialize};

use crate::config::keys::{keys, Typed};
use crate::config::Kind;

/// A number that fits 32 bits.
pub const ID: Kind = Kind::Integer {
    min: 0,
    max: u32::MAX as i64,
};

/// Numbers from `start` up to, not including, `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// First.
    pub start: u32,
    /// One past the last.
    pub end: u32,
}

/// Written `N` or `N-M`.
impl Typed for IdRange {
    const KIND: Kind = Kind::IdRange;
}

impl IdRange {
    /// Whether a number lies in it.
    pub fn contains(&self, id: u32) -> bool {
        (self.start..self.end).contains(&id)
    }
}

/// Whether a number lies in one of the ranges.
pub fn is_within(ranges: &[IdRange], id: u32) -> bool {
    ranges.iter().any(|range| range.contains(id))
}

keys! {
    /// A range of IDs mapped into a user namespace.
    #[derive(Copy)]
    pub struct IdMap {
        /// First ID inside the container.
        inside: u32 as ID,
        /// First ID on the host.
        outside: u32 as ID,
        /// Number of IDs in the range.
        count: u32 as ID,
    }
}

impl IdMap {
    /// The id on the host of an id inside, if it is part of this run.
    pub fn to_outside(self, id: u32) -> Option<u32> {
        let offset = id.checked_sub(self.inside)?;
        (offset < self.count)
            .then(|| self.outside.checked_add(offset))
            .flatten()
    }

    /// The last id on the host; `None` for an empty run or one beyond 32 bits.
    pub fn last_outside(&self) -> Option<u32> {
        self.outside.checked_add(self.count.checked_sub(1)?)
    }
}
