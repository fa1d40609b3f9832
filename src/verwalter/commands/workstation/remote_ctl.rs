//! Runs the commands of `verwalter_ctl`, such as `status` and `drain`, through SSH when this host is not a node.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use cluster::KEY_FILE;
use common::cli::ParsedArgs;
use verwalter_model::failure::{CommandFailure, run_command};
use verwalter_model::remote;

use super::{data, node_programs, rotate_key, session};
use crate::ctl;
use crate::ctl::flags::{TOOL, VerwalterCtlOption};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        if parsed.has(VerwalterCtlOption::MoveData) {
            if parsed.has(VerwalterCtlOption::Undo) || !uses_ssh(&parsed) {
                return Err(CommandFailure::usage(
                    "--move-data works only on the owner's workstation, and not with --undo",
                ));
            }
            let (cluster, is_dry_run) = (
                parsed.last(VerwalterCtlOption::Cluster),
                parsed.has(VerwalterCtlOption::DryRun),
            );
            data::evacuate(cluster, parsed.positional(1), is_dry_run)?;
        }
        if !uses_ssh(&parsed) {
            return ctl::run(&parsed);
        }
        if parsed.has(VerwalterCtlOption::ClusterKey) {
            return Err(CommandFailure::usage(
                "--cluster logs in with your own key, so it cannot be used with --cluster-key",
            ));
        }
        let selected = parsed.last(VerwalterCtlOption::Cluster);
        match parsed.positional(0) {
            "rotate-key" => rotate_key::run(selected, parsed.positionals_from(1)),
            "check-ports" => {
                let mut command = vec!["verwalter", "check-ports"];
                command.extend(parsed.has(VerwalterCtlOption::Json).then_some("--json"));
                node_programs::run(selected, &command)
            }
            _ => ctl::run_with_client(
                &parsed,
                session::connect(selected)?.client(remote::REQUEST_TIMEOUT)?,
            ),
        }
    })
}

/// A command line that can reach a daemon directly keeps doing so, also through the user's own tunnel.
fn uses_ssh(parsed: &ParsedArgs<VerwalterCtlOption>) -> bool {
    let commands = TOOL
        .commands
        .iter()
        .filter(|command| command.name == parsed.positional(0));
    let supports_ssh = commands
        .flat_map(|command| command.flags)
        .any(|flag| flag.key == VerwalterCtlOption::Cluster);
    let names_daemon = parsed.has(VerwalterCtlOption::ClusterKey)
        || parsed
            .last(VerwalterCtlOption::Node)
            .and_then(remote::parse_address)
            .is_some();
    parsed.has(VerwalterCtlOption::Cluster) || supports_ssh && !names_daemon && is_workstation()
}

fn is_workstation() -> bool {
    !Path::new(KEY_FILE).exists()
        && session::is_configured()
        && TcpStream::connect((Ipv4Addr::LOCALHOST, remote::DEFAULT_PORT)).is_err()
}
