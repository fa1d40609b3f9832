//! Collectors of the metrics that describe the host as a whole.
//!
//! | module | data source |
//! |---|---|
//! | `system` | `/proc/stat`, `meminfo`, `diskstats`… (parsers only) |
//! | `kernel` | `/proc/vmstat`, `pressure`, `net/sockstat`… (parsers only) |
//! | `memory` | ZFS ARC statistics and available memory |
//! | `raid` | `/proc/mdstat` (parser only) |
//! | `sockets`, `connections` | `/proc/net/tcp`, `udp` |
//! | `attributes` | single-value files in `/sys` and `/proc/sys` |
//! | `clock` | adjtimex(2) |
//! | `filesystems` | statvfs(3) |
//!
//! `proc_files` reads the files for `system`, `kernel`, `memory` and `raid`. `counter_correction` prevents
//! counters that the kernel only estimates from decreasing.

pub mod attributes;
pub mod clock;
pub mod connections;
pub mod counter_correction;
pub mod filesystems;
pub mod kernel;
pub mod memory;
pub mod proc_files;
pub mod raid;
pub mod sockets;
pub mod system;
