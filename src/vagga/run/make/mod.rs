//! Starts a process from its `ProcessSpec`: prepares the storage and the network, builds the root file system
//! and executes the command.

pub mod chore;
mod console;
pub mod first_process;
pub mod home_cache;
pub mod isolated;
pub mod networked;
mod overlong;
pub mod persistent;
pub mod place;
pub mod registry;
pub mod socket;
pub mod stored;
pub mod transient;
