//! Deploys a service group as an application with `vagga --on APP`.
//!
//! | Step | Module |
//! |---|---|
//! | Read `APP.deploy.yaml` | [`deploy_file`] |
//! | Select the nodes' CPU architecture | [`cross_build`] |
//! | Check that the checkout has the running commit | `running_commit` |
//! | Choose the services, jobs and commands | `plan`, `jobs` |
//! | Apply the production values | `production_values`, `variables` |
//! | Refuse missing or inconsistent values | `missing_values`, `development_secrets`, `passwords` |
//! | Build the images with the running release's digests | `pulled_images` |
//! | Refuse images with untracked environment files | `copied_env_files` |
//! | Replace loopback addresses | `ports`, `loopback` and `servers` |
//! | Choose the public service and the readiness checks | `public_service`, `readiness` |
//! | Apply the limits and host names of Compose services | `declarations` |
//! | Decide which mounts are code and which are data | `mounts` |
//! | Choose the project files for each image | `project_files` |
//! | Ask for the missing decisions on a terminal | `question`, `first_release`, `interview` |
//! | List the ports and routes | `routes` |
//! | Export the images and start the deployment | `export` |
//! | Request the application's URLs on a terminal | `site_check` |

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
mod development_server;
mod docker_dns;
pub mod env_file_import;
mod export;
mod first_release;
mod imported_urls;
mod interview;
mod job_times;
mod jobs;
mod loopback;
mod missing_values;
mod mounts;
mod notes;
mod passwords;
pub mod plan;
mod ports;
mod private_files;
mod problems;
mod production;
mod production_values;
mod project_files;
mod public_service;
mod pulled_images;
mod question;
mod readiness;
pub mod release;
mod replicas;
pub mod restore;
mod routes;
mod rules;
mod running_commit;
pub mod secret;
mod secret_input;
mod servers;
mod shared_connection;
mod site_check;
mod update_order;
mod variables;
pub mod verwalter;
