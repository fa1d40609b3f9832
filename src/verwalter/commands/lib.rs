//! verwalter, the cluster scheduler. It elects a leader, runs the operator's scheduler on the leader, and
//! applies the resulting schedule on every node.

pub mod applications;
pub mod apply;
mod audit;
mod ctl;
mod daemon;
pub mod distribution;
pub mod election;
pub mod error_subject;
pub mod events;
pub mod exchange;
pub mod facts;
mod help;
pub mod instances;
mod inventory;
pub mod logs;
pub mod mesh;
mod multicall;
mod plan;
mod port_check;
mod provision;
mod remote;
pub mod render;
pub mod roles;
pub mod runtime;
pub mod schedule;
pub mod scheduler;
mod secrets_key;
mod simulate;
#[cfg(test)]
mod stored_format_tests;
pub mod template;
pub mod transport;
mod workstation;

pub use multicall::main;

/// Returns the name and the option tables of each program, for the reference documentation.
#[cfg(any(test, feature = "internals"))]
pub fn reference() -> Vec<(&'static str, String)> {
    use crate::cli::reference::tables;
    vec![
        ("verwalter", tables(&daemon::flags::TOOL)),
        ("verwalter_ctl", tables(&ctl::flags::TOOL)),
        ("verwalter_setup", tables(&provision::setup::TOOL)),
        ("verwalter_new", tables(&provision::new::TOOL)),
        ("verwalter_prepare", tables(&provision::prepare::TOOL)),
        ("verwalter_alerts", tables(&workstation::node_programs::ALERTS)),
        ("verwalter_console", tables(&workstation::console::TOOL)),
        ("verwalter_maintenance", tables(&workstation::maintenance::TOOL)),
        ("verwalter_move", tables(&workstation::data::MOVE)),
        ("verwalter_recover", tables(&workstation::data::RECOVER)),
        ("verwalter_apply", tables(&workstation::apply::TOOL)),
        ("verwalter_apps", tables(&workstation::apps::TOOL)),
        ("verwalter_clusters", tables(&workstation::clusters::TOOL)),
        ("verwalter_domains", tables(&workstation::domains::TOOL)),
        ("verwalter_keys", tables(&workstation::keys::TOOL)),
        ("verwalter_app", tables(&applications::cli::TOOL)),
        (
            "verwalter_cluster_backup",
            tables(&provision::cluster_backup::command::TOOL),
        ),
        ("verwalter_mesh", tables(&provision::mesh_command::TOOL)),
        ("verwalter_nodes_exclude", tables(&provision::quorum::TOOL)),
        ("verwalter_nodes_remove", tables(&provision::remove_node::TOOL)),
        ("verwalter_plan", tables(&plan::flags::TOOL)),
        ("verwalter_simulate", tables(&simulate::flags::TOOL)),
        ("verwalter_render", tables(&render::flags::TOOL)),
    ]
}
