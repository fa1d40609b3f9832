//! The node's side of the backup settings, and the off-site backup from which a lost cluster is rebuilt.
//!
//! `backups` backs up the volumes, and `provision::rebuild` has the workstation's side.
//!
//! | Module | Purpose |
//! |---|---|
//! | `node_files` | the keys and settings in /etc/verwalter-backup |
//! | `storage` | tests off-site storage, and gives the owner key access to it |
//! | `contents` | selects the files and releases of a backup |
//! | `save`, `timer` | write, prune and check the repository, and decide when |
//! | `restore` | downloads a backup to the first node of a new cluster |

pub mod contents;
pub mod node_files;
pub mod restore;
pub mod save;
pub mod storage;
pub(crate) mod timer;

/// The name of an application cannot start with an underscore.
const REPOSITORY_NAME: &str = "_cluster";
