//! Creates a container's resources, first on the host and then inside its namespaces.

pub mod bridged;
pub mod cgroup;
pub mod checkout;
pub mod decryption;
pub mod disks;
pub mod inheritance;
pub mod inherited;
pub mod init_fork;
pub mod init_setup;
pub mod layer;
pub mod private_mounts;
mod required_checkpoint;
pub mod required_volumes;
pub mod rlimits;
pub mod scratch;
pub mod secret_files;
pub mod seed;
pub mod service;
mod set_aside;
pub mod state;
pub mod state_access;
pub mod sysctl;
pub mod volume_owners;
