//! Image distribution: uploads images and configuration to one node and replicates them across the cluster.
//!
//! | module | purpose |
//! |---|---|
//! | `accept`, `sandbox`, `auth` | authorization of deployments, and the directories that receive them |
//! | `release_variables`, `image_dir` | limits on the variables and the files of a release |
//! | `manifest`, `block_ranges`, `index_delta`, `messages` | wire formats, in addition to `image::description` |
//! | `reader`, `listing`, `rate_limit` | block reading, directory comparison and rate limiting for client and server |
//! | `file_times` | modification times for the changed files of a release |
//! | `store` | local storage, assembly and retention of images |
//! | `volumes` | finds the processes of an image that have persistent volumes |
//! | `exchange` | the state machine that plans requests to peers |
//! | `process`, `ipc` | the distribution process and its channel to the verwalter daemon |
//! | `client` | the client side: `verwalter_ctl deploy` |
//!
//! A separate process transfers, verifies and writes images, so that this work cannot delay verwalter's
//! heartbeats.

pub mod accept;
pub mod auth;
pub mod block_ranges;
pub mod client;
pub mod exchange;
mod file_times;
pub mod image_dir;
mod index_delta;
pub mod ipc;
pub mod listing;
pub mod manifest;
pub mod messages;
pub mod process;
mod rate_limit;
mod reader;
pub mod release_variables;
pub mod revisions;
pub mod sandbox;
pub mod store;
pub mod volumes;

/// Offset from verwalter's port to the port of the distribution process.
pub const DISTRIBUTION_PORT_OFFSET: u16 = 1;
/// Maximum size of the image blocks in one request or response. A single block may exceed this limit.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Maximum number of image blocks in one request or response.
const MAX_BATCH_BLOCKS: usize = 1024;
