//! The data that the scheduler and the nodes exchange about an application.

pub mod copies;
pub mod data;
pub mod health;
pub mod input;
pub mod network_settings;
pub mod output_log;
pub mod own_certificate;
pub mod pages;
pub mod published_ports;
pub mod replica_rules;
pub mod request_log;
pub mod requests;
pub mod sites;
pub mod status;
pub mod summary;
pub mod variable_sets;
pub mod variables;
pub mod verdict;
