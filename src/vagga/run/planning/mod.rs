//! Determines the environment, mounts and user IDs of a container process before anything is started. The
//! [`spec`] module combines the results of the other modules.

pub mod addresses;
pub mod build_shell;
pub mod capsule;
pub mod conflicts;
pub mod environ;
pub mod home;
pub mod image_command;
pub mod image_volumes;
pub mod inotify;
pub mod service_defaults;
pub mod service_mounts;
pub mod settings_hash;
pub mod spec;
pub mod sysctls;
pub mod terminal_name;
pub mod user_switch;
pub mod volumes;
