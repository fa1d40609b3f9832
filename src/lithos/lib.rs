//! lithos, the production container supervisor. It runs services in containers, as described by configuration
//! files on the host and in the image. It does not download or build images, and it has no network API.
//!
//! | topic | where to start |
//! |---|---|
//! | restarts | the state machine in [`tree`] decides, `lithos_tree` starts a `lithos_knot`, and [`knot`] sets up the container and supervises its process |
//! | configuration reloads | `tree/configuration` |
//! | rules that restrict containers | [`policy`], which `lithos_check`, `lithos_tree` and `lithos_knot` all use |
//! | `lithos logs`, `lithos restart` and `lithos exec` | [`service`] |
//! | snapshots of volumes | [`snapshot`] copies the files, and [`freeze`] pauses the containers |
//! | the other programs | the module with the same name |

pub mod boot_delay;
pub mod check;
pub mod clean;
pub mod cmd;
pub mod config;
pub mod crypt;
pub mod freeze;
pub mod history;
pub mod image;
pub mod init;
pub mod instance;
pub mod knot;
pub mod log;
pub mod mkdev;
pub mod multicall;
pub mod network;
pub mod once;
pub mod options;
pub mod policy;
pub mod ps;
pub mod running;
pub mod service;
pub mod snapshot;
pub mod switch;
pub mod tree;
