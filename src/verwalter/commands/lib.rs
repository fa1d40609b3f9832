//! The commands of verwalter, and the entry point of its executable.
//!
//! To add a command, list it in `multicall` and give it a group in `help`.

mod app;
mod cluster_directory;
mod completion;
mod ctl;
mod deploy;
mod help;
mod inventory;
mod multicall;
mod on_node;
mod plan;
mod prompt;
mod provision;
mod render;
mod session;
mod simulate;
mod transport;
mod workstation;

pub use multicall::main;

/// Returns the name and the option tables of each program, for the reference documentation.
pub fn reference() -> Vec<(&'static str, String)> {
    use common::cli::reference::tables;
    vec![
        ("verwalter", tables(&verwalter_node::daemon::flags::TOOL)),
        ("verwalter_ctl", tables(&ctl::flags::TOOL)),
        ("verwalter_setup", tables(&provision::setup::TOOL)),
        ("verwalter_new", tables(&workstation::new::TOOL)),
        ("verwalter_prepare", tables(&on_node::prepare::TOOL)),
        ("verwalter_alerts", tables(&workstation::node_programs::ALERTS)),
        ("verwalter_console", tables(&workstation::console::TOOL)),
        ("verwalter_maintenance", tables(&workstation::maintenance::TOOL)),
        ("verwalter_move", tables(&workstation::data::MOVE)),
        ("verwalter_recover", tables(&workstation::data::RECOVER)),
        ("verwalter_apply", tables(&workstation::apply::TOOL)),
        ("verwalter_apps", tables(&workstation::apps::TOOL)),
        ("verwalter_ci", tables(&workstation::ci::TOOL)),
        ("verwalter_clusters", tables(&workstation::clusters::TOOL)),
        ("verwalter_domains", tables(&workstation::domains::TOOL)),
        ("verwalter_keys", tables(&workstation::keys::TOOL)),
        ("verwalter_app", tables(&app::TOOL)),
        ("verwalter_cluster_backup", tables(&on_node::cluster_backup::TOOL)),
        ("verwalter_mesh", tables(&on_node::mesh_command::TOOL)),
        ("verwalter_nodes_exclude", tables(&provision::quorum::TOOL)),
        ("verwalter_nodes_remove", tables(&provision::remove_node::TOOL)),
        ("verwalter_plan", tables(&plan::flags::TOOL)),
        ("verwalter_simulate", tables(&simulate::flags::TOOL)),
        ("verwalter_render", tables(&verwalter_node::render::flags::TOOL)),
    ]
}
