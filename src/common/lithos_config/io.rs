//! Schema of disk I/O limits.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::POSITIVE_LIMIT;
use crate::config::keys::keys;

keys! {
    /// Disk I/O rate limits. An omitted key means no limit.
    #[derive(Default, Eq)]
    pub struct IoRateLimits {
        /// Maximum bytes read per second.
        read_bytes: Option<u64> as POSITIVE_LIMIT,
        /// Maximum bytes written per second.
        write_bytes: Option<u64> as POSITIVE_LIMIT,
        /// Maximum read operations per second.
        read_operations: Option<u64> as POSITIVE_LIMIT,
        /// Maximum write operations per second.
        write_operations: Option<u64> as POSITIVE_LIMIT,
    }
}

/// Disk I/O limits by path. In the operator's sandbox file, the keys are host paths. In the image's container
/// file, they are mount points inside the container.
pub type IoLimitsByPath = BTreeMap<PathBuf, IoRateLimits>;
