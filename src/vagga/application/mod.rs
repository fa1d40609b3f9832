//! Deploys a service group as an application with `vagga --on APP`.
//!
//! | Step | Module |
//! |---|---|
//! | Read `APP.deploy.yaml` | [`deploy_file`] |
//! | Choose the services, jobs and commands | `plan` |
//! | Apply the production environment variables | `variables` |
//! | Replace loopback addresses | `ports`, `loopback` and `servers` |
//! | Choose the public service and the readiness checks | `public_service`, `readiness` |
//! | Apply the limits and host names of Compose services | `declarations` |
//! | Decide which mounts are code and which are data | `mounts` |
//! | Choose the project files for each image | `project_files` |
//! | Export the images and start the deployment | `export` |

mod command_words;
mod compose;
mod declarations;
pub mod deploy_file;
mod export;
mod loopback;
mod mounts;
pub mod plan;
mod ports;
mod problems;
mod production;
mod project_files;
mod public_service;
mod readiness;
pub mod release;
mod rules;
pub mod secret;
mod servers;
mod variables;
pub mod verwalter;
