//! The protocol with which releases, images and configuration reach a node and its peers, and the rules that
//! they must satisfy. The format of an image index is in `common::image`.

pub mod accept;
pub mod application_report;
pub mod auth;
pub mod block_ranges;
pub mod compression;
pub mod file_times;
pub mod image_dir;
pub mod image_history;
pub mod index_delta;
pub mod ipc;
pub mod json_text;
pub mod listing;
pub mod manifest;
pub mod messages;
pub mod preload;
pub mod rate_limit;
pub mod reader;
pub mod release;
pub mod release_request;
pub mod release_rules;
pub mod release_variables;
pub mod revisions;
pub mod revocation;
pub mod rollback_secrets;
pub mod sandbox;
pub mod sandbox_rules;
pub mod version;

/// Offset from verwalter's port to the port of the distribution process.
pub const DISTRIBUTION_PORT_OFFSET: u16 = 1;
/// Maximum size of the image blocks in one request or response. A single block may exceed this limit.
pub const MAX_BATCH_BYTES: usize = 1 << 20;
/// Maximum number of image blocks in one request or response.
const MAX_BATCH_BLOCKS: usize = 1024;
