//! The description of an application's release, which vagga writes and verwalter validates and schedules.

pub mod data_store;
pub mod job_schedule;
pub mod process;
pub mod replicas;
pub mod time_zone;
