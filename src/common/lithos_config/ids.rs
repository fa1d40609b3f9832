//! Ranges and mappings of user and group IDs.

use serde_derive::{Deserialize, Serialize};

use crate::config::ConfigValueSchema;
use crate::config::keys::{HasConfigSchema, keys};

/// Schema for an unsigned 32-bit ID.
pub const ID: ConfigValueSchema = ConfigValueSchema::Integer {
    min: 0,
    max: u32::MAX as i64,
};

keys! {
    /// A range of IDs mapped into a user namespace.
    #[derive(Copy)]
    pub struct IdMappingConfig {
        /// First ID inside the container.
        inside: u32 as ID,
        /// First ID on the host.
        outside: u32 as ID,
        /// Number of IDs in the range.
        count: u32 as ID,
    }
}

impl IdMappingConfig {
    /// Maps a container ID to its host ID. Returns `None` if `id` is outside this mapping.
    pub fn to_outside(self, id: u32) -> Option<u32> {
        let offset = id.checked_sub(self.inside)?;
        if offset < self.count {
            self.outside.checked_add(offset)
        } else {
            None
        }
    }

    /// Returns whether the host ID `id` is in this mapping.
    pub fn contains_outside(self, id: u32) -> bool {
        id.checked_sub(self.outside)
            .is_some_and(|offset| offset < self.count)
    }

    /// Returns the highest mapped host ID, or `None` if the mapping is empty or overflows 32 bits.
    pub fn last_outside(&self) -> Option<u32> {
        self.outside.checked_add(self.count.checked_sub(1)?)
    }
}

/// A half-open range of user IDs, group IDs or ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowedIdRange {
    /// Inclusive lower bound.
    pub start: u32,
    /// Exclusive upper bound.
    pub end: u32,
}

/// In YAML, a range is written as `N` or `N-M`, with `M` inclusive.
impl HasConfigSchema for AllowedIdRange {
    const KIND: ConfigValueSchema = ConfigValueSchema::IdRange;
}

impl AllowedIdRange {
    /// Returns `true` if `id` is in the range.
    pub fn contains(&self, id: u32) -> bool {
        (self.start..self.end).contains(&id)
    }
}

/// Returns `true` if any of `ranges` contains `id`.
pub fn is_within(ranges: &[AllowedIdRange], id: u32) -> bool {
    ranges.iter().any(|range| range.contains(id))
}
