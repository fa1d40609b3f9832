//! Plans a release.

pub mod compose_files;
pub mod declarations;
pub mod development_server;
pub mod docker_dns;
pub mod first_release;
pub mod job_times;
pub mod jobs;
pub mod loopback;
pub mod mounts;
pub mod ports;
pub mod problems;
pub mod processes;
pub mod production;
pub mod project_files;
pub mod public_service;
pub mod question;
pub mod readiness;
pub mod replicas;
pub mod routes;
pub mod update_order;
pub mod values;
