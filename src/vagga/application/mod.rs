//! Deploys a service group as an application with `vagga --on APP`.
//!
//! | Step | Module |
//! |---|---|
//! | Read `APP.deploy.yaml` | [`deploy_file`] |
//! | Select the nodes' CPU architecture | [`cross_build`] |
//! | Choose the services, jobs and commands | `plan` |
//! | Apply the production values | `production_values`, `variables` |
//! | Refuse missing or inconsistent values | `missing_values`, `development_secrets`, `passwords` |
//! | Refuse images with untracked environment files | `copied_env_files` |
//! | Replace loopback addresses | `ports`, `loopback` and `servers` |
//! | Choose the public service and the readiness checks | `public_service`, `readiness` |
//! | Apply the limits and host names of Compose services | `declarations` |
//! | Decide which mounts are code and which are data | `mounts` |
//! | Choose the project files for each image | `project_files` |
//! | Export the images and start the deployment | `export` |

mod ciphertext;
mod command_words;
mod compose;
mod copied_env_files;
mod credential_names;
pub mod cross_build;
mod declarations;
pub mod deploy_file;
mod deploy_file_edit;
mod development_secrets;
mod docker_dns;
pub mod env_file_import;
mod export;
mod job_times;
mod loopback;
mod missing_values;
mod mounts;
mod passwords;
pub mod plan;
mod ports;
mod private_files;
mod problems;
mod production;
mod production_values;
mod project_files;
mod public_service;
mod readiness;
pub mod release;
mod replicas;
pub mod restore;
mod rules;
pub mod secret;
mod secret_input;
mod servers;
mod shared_connection;
mod variables;
pub mod verwalter;
