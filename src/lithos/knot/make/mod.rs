//! Creates a container's resources, first on the host and then inside its namespaces.

pub mod bridged;
pub mod decrypted;
pub mod disks;
pub mod first;
pub mod inherited;
pub mod inner;
pub mod own_cgroup;
pub mod rlimits;
pub mod secret_files;
pub mod service;
pub mod state;
pub mod sysctl;
