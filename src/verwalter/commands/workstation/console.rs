//! The command line of `verwalter console`.

use std::path::Path;

use common::cli::CliOption;
use verwalter_model::failure::{CommandFailure, run_command};

use super::flags::{CLUSTER, WorkstationOption, WorkstationProgram};
use super::session;
use crate::transport::{ClusterConnection, console};

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter console"],
    flags: &[
        CliOption::new(
            WorkstationOption::Port,
            &["--port"],
            "Serve the web UI on this local port, even if it has a domain",
        )
        .takes("PORT"),
        CliOption::new(
            WorkstationOption::NoBrowser,
            &["--no-browser"],
            "Only print the link",
        ),
        CLUSTER,
        CliOption::new(
            WorkstationOption::To,
            &["--to"],
            "A node as ssh://HOST, instead of --cluster; may be repeated",
        )
        .takes("ADDRESS"),
        CliOption::new(WorkstationOption::Key, &["--key"], "With --to, your private key").takes("FILE"),
        CliOption::new(
            WorkstationOption::KnownHosts,
            &["--known-hosts"],
            "With --to, accept only the host keys in this file",
        )
        .takes("FILE"),
    ],
    ..WorkstationProgram::new("verwalter console", "opens the web UI, logged in with your key")
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let Ok(port) = parsed.last(WorkstationOption::Port).map(str::parse).transpose() else {
            return Err(CommandFailure::usage("--port: expected a number up to 65535"));
        };
        let (selected, nodes) = (
            parsed.last(WorkstationOption::Cluster),
            parsed.values(WorkstationOption::To),
        );
        let known_hosts = parsed.last(WorkstationOption::KnownHosts).map(Path::new);
        let connection = match parsed.last(WorkstationOption::Key) {
            None if nodes.is_empty() && known_hosts.is_none() => session::connect(selected)?,
            Some(key) if !nodes.is_empty() && selected.is_none() => {
                ClusterConnection::open(&nodes, Path::new(key), known_hosts)?
            }
            _ => {
                return Err(CommandFailure::usage(
                    "pass --to and --key together, and without --cluster",
                ));
            }
        };
        console::run(&connection, port, !parsed.has(WorkstationOption::NoBrowser))
    })
}
