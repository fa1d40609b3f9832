//! The description of an application's release, which vagga writes and verwalter validates and schedules, and
//! the settings that select its cluster.

pub mod activity;
pub mod cluster_settings;
pub mod command_data;
pub mod command_line;
pub mod data_store;
pub mod deploy_arguments;
pub mod job_schedule;
pub mod origin;
pub mod process;
pub mod pulled_images;
pub mod replicas;
pub mod seal;
pub mod secret_file_id;
pub mod time_zone;
pub mod variable;
