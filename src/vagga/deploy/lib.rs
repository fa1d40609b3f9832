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

pub mod deploy_file;
mod facts;
mod interview;
mod known_programs;
pub mod lithos;
mod notes;
pub mod plan;
pub mod release;
pub mod restore;
mod rules;
mod secret_reference;
pub mod secrets;
pub mod verwalter;
