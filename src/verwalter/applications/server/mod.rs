//! The request handlers and records of the distribution process.

pub mod acknowledgements;
pub mod catalog;
pub mod console_api;
pub mod deploy_audit;
pub mod removal;
pub mod report;
pub mod report_api;
pub mod running_release;
pub mod sandbox_changes;
