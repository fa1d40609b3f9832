//! Point-in-time recovery for PostgreSQL, from the backups and the write-ahead log (WAL) that follows them.
//!
//! A backup has the files that a power cut would leave. A restore appends the later log to its `pg_wal`, up to the
//! last commit before the requested time. PostgreSQL then replays that log as after a crash, so it needs no setting
//! and stays on its timeline.
//!
//! | Term | Meaning |
//! |---|---|
//! | chain | the log of all databases of an application, without a gap. A boot or a new generation starts a new one |
//! | chunk | a file with the next records of each database. The chunks of a chain are numbered from 0 |
//! | batch | a directory of consecutive chunks. Each upload is a restic snapshot of one batch, in the repository `_log.APP` |
//! | base | a backup that was taken during a chain |
//!
//! | Module | Purpose |
//! |---|---|
//! | `format`, `chunk`, `catalog` | parse and check the log, and choose a base, without I/O |
//! | `database` | finds and reads the databases in the volumes |
//! | `reader`, `spool` | copy new records into chunks on the data node |
//! | `follower`, `storage` | the process that runs the reader, and its uploads |
//! | `state`, `watch` | that process's record, and the daemon's part |
//! | `replay` | adds the log to an unpacked base |

pub mod catalog;
mod chunk;
pub(crate) mod database;
pub(crate) mod follower;
mod format;
mod reader;
pub(crate) mod replay;
mod spool;
pub(crate) mod state;
pub(crate) mod storage;
pub(crate) mod watch;

#[cfg(test)]
mod tests;
