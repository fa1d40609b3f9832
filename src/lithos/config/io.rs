//! Ceilings of disk access, by path.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::CEILING;
use crate::config::keys::keys;

keys! {
    /// Disk I/O rate limits. An omitted key means no limit.
    #[derive(Default, Eq)]
    pub struct IoRates {
        /// Maximum bytes read per second.
        read_bytes: Option<u64> as CEILING,
        /// Maximum bytes written per second.
        write_bytes: Option<u64> as CEILING,
        /// Maximum read operations per second.
        read_operations: Option<u64> as CEILING,
        /// Maximum write operations per second.
        write_operations: Option<u64> as CEILING,
    }
}

/// By path: of the host in a sandbox file, of a mount point in a container file.
pub type IoCeilings = BTreeMap<PathBuf, IoRates>;
