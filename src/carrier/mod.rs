//! Images and configuration on their way to the machines of a cluster: from a program that deploys to one machine, and from there
//! to all.
//!
//! | file | what |
//! |---|---|
//! | `accept`, `sandbox`, `pass` | who may send what, and where it belongs |
//! | `release_variables`, `image_dir` | limits on the variables and the files of a release |
//! | `record`, `numbers`, `told` | what travels beside `image::description` |
//! | `reader`, `listing`, `pace` | what both sides do: read blocks, compare directories, keep to a rate |
//! | `stock` | what is here, how it becomes complete, and what stays |
//! | `volumes` | finds the processes of an image that have persistent volumes |
//! | `exchange` | which machine is asked for what: without sockets and clock |
//! | `process`, `lines` | the process that verwalter starts, and what both tell each other |
//! | `send` | the other side: `verwalter_ctl deploy` |
//!
//! A process of its own moves, checks and writes images, so that no heartbeat of verwalter is late for it.

pub mod accept;
pub mod exchange;
pub mod image_dir;
pub mod lines;
mod listing;
pub mod numbers;
mod pace;
pub mod pass;
pub mod process;
mod reader;
pub mod record;
pub mod release_variables;
pub mod sandbox;
pub mod send;
mod stock;
pub mod told;
pub mod volumes;

/// The port of a carrier is that of verwalter and this.
pub const PORT_AFTER: u16 = 1;
/// Bytes of blocks in a request or an answer, if it is more than one.
const PIECE: usize = 1 << 20;
/// Blocks in one.
const MOST_BLOCKS: usize = 1024;
