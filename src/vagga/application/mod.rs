//! Deploys a service group as an application with `vagga --on APP`.
//!
//! | Step | Module |
//! |---|---|
//! | Read `APP.deploy.yaml` | [`deploy_file`] |
//! | Choose the services, jobs and commands | `plan` |
//! | Apply the production environment variables | `variables` |
//! | Replace loopback addresses | `ports`, `loopback` and `servers` |
//! | Choose the project files for each image | `project_files` |
//! | Export the images and start the deployment | [`release`] |

mod command_words;
mod compose;
pub mod deploy_file;
mod export;
mod loopback;
pub mod plan;
mod ports;
mod problems;
mod production;
mod project_files;
pub mod release;
mod rules;
pub mod secret;
mod servers;
mod variables;
pub mod verwalter;
