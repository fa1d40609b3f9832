//! Ranges of user and group IDs, as written in `uids:` and `gids:`.

use common::config::ConfigValueSchema;
use common::config::keys::HasConfigSchema;
use serde_derive::{Deserialize, Serialize};

/// A half-open range of IDs, `start..end`. Written as `N` or `A-B` (inclusive) in YAML.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredIdRange {
    /// First ID in the range.
    pub start: u32,
    /// One past the last ID.
    pub end: u32,
}

impl HasConfigSchema for ConfiguredIdRange {
    const KIND: ConfigValueSchema = ConfigValueSchema::IdRange;
}

impl ConfiguredIdRange {
    /// Returns the number of IDs in the range.
    pub fn len(&self) -> u32 {
        self.end - self.start
    }

    /// Returns `true` if the range contains no IDs.
    pub fn is_empty(&self) -> bool {
        self.end <= self.start
    }
}

/// Returns the default range, IDs 0 to 65535.
pub fn default_ranges() -> Vec<ConfiguredIdRange> {
    vec![ConfiguredIdRange { start: 0, end: 65536 }]
}
