//! Applications that the built-in scheduler runs: the data that it exchanges with the nodes, and the code that
//! applies its schedule on a node.

pub mod input;
pub mod network_settings;
pub mod output_log;
pub mod programs;
pub mod status;
pub mod variable_sets;
pub mod variables;
pub mod wireguard_key;
