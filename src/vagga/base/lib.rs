//! The parts of vagga that need no project: errors and logging, user namespaces, downloads, archives, and the
//! names and file formats that several of vagga's crates share.

pub mod anonymous_volume;
pub mod archive;
pub mod build_secret;
pub mod environ_file;
pub mod expansion;
pub mod failure;
pub mod fetch;
pub mod host_packages;
pub mod hostname;
pub mod ids;
pub mod image_name;
pub mod log;
pub mod options;
pub mod platform;
pub mod proxies;
pub mod sandbox;
pub mod selection;
pub mod signature;
pub mod yaml;

/// The part of a deploy file's name that follows the application's name.
pub const DEPLOY_FILE_SUFFIX: &str = ".deploy.yaml";
