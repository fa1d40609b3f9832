//! The description of an application's release, which vagga writes and verwalter validates and schedules.

pub mod job_schedule;
pub mod process;
