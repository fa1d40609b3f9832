//! Deploys a service group as an application with `vagga --on APP`.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`deploy_file`] | Reads and edits `APP.deploy.yaml` |
//! | [`plan`] | Makes every decision about a release, without side effects |
//! | [`known_programs`] | Holds the assumptions about other programs |
//! | `facts` | Reads the checkout, git and the images for the planner |
//! | `interview` | Asks the planner's questions on a terminal |
//! | [`release`] | Runs a deployment: plan, ask, build, export and upload |
//! | [`lithos`] | Writes images and container files for lithos |
//! | [`secrets`], [`restore`] | Implement `secret` and `restore` |
//! | [`migrate`] | Converts the secrets and releases of earlier versions |
//! | [`verwalter`] | Runs the program that communicates with the cluster |

pub mod deploy_file;
mod facts;
mod interview;
pub mod known_programs;
pub mod lithos;
mod migrate;
mod notes;
pub mod plan;
pub mod release;
pub mod restore;
mod secret_reference;
pub mod secrets;
pub mod testing;
pub mod verwalter;

pub use interview::prompt;

pub use interview::{confirm, edit_env_file};
