//! Starts a process from its `VaggaProcessSpec`: prepares the storage and the network, builds the root file system
//! and executes the command.

mod console;
mod exec_report;
pub mod group_network;
pub mod home_cache;
mod hooks;
pub mod init_process;
pub mod isolated_network;
mod oversized_variables;
pub mod persistent;
mod private_files;
mod rebase;
pub mod registry;
pub mod service_record;
pub mod service_root;
pub mod socket;
pub mod spawner;
pub mod storage_path;
pub mod storage_task;
pub mod transient;
