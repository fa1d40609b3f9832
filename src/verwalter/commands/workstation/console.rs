//! The command line of `verwalter console`.

use std::path::PathBuf;

use common::application::command_line::file_option;
use common::cli::{CliProgramSpec, flag, option, options};
use verwalter_model::failure::{CommandFailure, run_command};

use super::session;
use crate::cluster_directory::clusters::CLUSTER;
use crate::transport::{ClusterConnection, console};

options! {
    struct Options {
        /// Serve the web UI on this local port, even if it has a domain
        port: Option<u16> = option(&["--port"], "PORT") => parse_port,
        /// Only print the link
        no_browser: bool = flag(&["--no-browser"]),
        cluster: Option<String> = CLUSTER,
        /// A node as ssh://HOST, instead of --cluster; may be repeated
        nodes: Vec<String> = option(&["--to"], "ADDRESS"),
        /// With --to, your private key
        key: Option<PathBuf> = file_option(&["--key"]),
        /// With --to, accept only the host keys in this file
        known_hosts: Option<PathBuf> = file_option(&["--known-hosts"]),
    }
}

fn parse_port(text: &str) -> Result<u16, String> {
    text.parse()
        .map_err(|_| "--port: expected a number up to 65535".into())
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter console"],
    ..CliProgramSpec::of::<Options>("verwalter console", "opens the web UI, logged in with your key")
};

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let (selected, nodes) = (options.cluster.as_deref(), options.nodes);
        let known_hosts = options.known_hosts.as_deref();
        let connection = match options.key {
            None if nodes.is_empty() && known_hosts.is_none() => session::connect(selected)?,
            Some(key) if !nodes.is_empty() && selected.is_none() => {
                ClusterConnection::open(&nodes, &key, known_hosts)?
            }
            _ => {
                return Err(CommandFailure::usage(
                    "pass --to and --key together, and without --cluster",
                ));
            }
        };
        console::run(&connection, options.port, !options.no_browser)
    })
}
