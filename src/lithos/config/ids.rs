//! Ranges and mappings of user and group IDs.

use serde_derive::{Deserialize, Serialize};

use crate::config::keys::HasConfigSchema;
use crate::config::ConfigValueSchema;
pub use crate::lithos_config::ids::{IdMappingConfig, ID};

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
