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
//! | files and running containers of earlier releases | [`migrate`] |
//! | the other programs | the module with the same name |

mod boot_delay;
mod check;
mod clean;
mod cmd;
#[cfg(test)]
mod config_tests;
mod crypt;
mod freeze;
mod history;
mod image;
mod init;
mod instance;
mod knot;
mod log;
mod migrate;
mod mkdev;
mod multicall;
mod network;
mod once;
mod options;
mod policy;
mod ps;
mod running;
mod service;
mod snapshot;
mod switch;
mod tree;

pub use common::lithos_config as config;

pub use multicall::main;
