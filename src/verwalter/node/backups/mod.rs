//! Backups of the applications' volumes, which restic stores on other nodes and off-site.
//!
//! The data node keeps one snapshot of the volumes. Every destination has its own worker, which makes one condition
//! true: the destination has every retained backup.
//!
//! | Module | Purpose |
//! |---|---|
//! | `monitor`, `data_scan`, `worker` | the daemon's part, and the processes that it starts |
//! | `run` | takes a snapshot |
//! | `state`, `records` | the data node's records of the snapshot and of the repositories |
//! | `lineage` | detects an old disk image by the backups that it has not taken |
//! | `plan`, `retention` | the condition, and each destination's next step towards it |
//! | `destination`, `upload`, `space`, `maintenance` | execute those steps |
//! | `wal` | stores PostgreSQL's log between the backups |
//! | `generations` | gives each secrets key its own repositories |
//! | `evacuation` | copies the backups of a node that leaves the cluster |
//! | `repository`, `catalog`, `sftp_relay` | run restic, read its snapshots, and make its writes durable |

pub mod catalog;
pub(crate) mod child;
mod data_scan;
mod destination;
pub mod evacuation;
pub(crate) mod forecast;
pub mod generations;
pub mod layout;
pub(crate) mod lineage;
pub(crate) mod lock;
mod maintenance;
pub(crate) mod monitor;
mod plan;
pub mod reason;
mod records;
pub mod repository;
pub mod restic_error;
mod retention;
pub(crate) mod run;
pub mod settings;
pub mod sftp_relay;
mod space;
pub(crate) mod state;
mod upload;
pub mod wal;
pub mod worker;
