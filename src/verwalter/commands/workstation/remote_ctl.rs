//! The entry point of `verwalter_ctl`. On a workstation, some of its commands do more than call the daemon's API.

use verwalter_model::failure::{CommandFailure, run_command};

use super::{data, node_programs, rotate_key};
use crate::ctl;
use crate::ctl::flags::{CtlCommand, TOOL};

pub fn main() -> i32 {
    run_command(&TOOL, |command| match &command {
        CtlCommand::Drain(options) if options.moves_data => {
            if options.undo || !options.credentials.uses_ssh(options.node.as_deref())? {
                return Err(CommandFailure::usage(
                    "--move-data works only on the owner's workstation, and not with --undo",
                ));
            }
            data::evacuate(
                options.credentials.cluster.as_deref(),
                &options.host,
                options.dry_run,
            )?;
            ctl::run(command)
        }
        CtlCommand::RotateKey(options) if options.credentials.uses_ssh(options.node.as_deref())? => {
            rotate_key::run(options.credentials.cluster.as_deref(), &options.lost)
        }
        CtlCommand::CheckPorts(options) if options.credentials.uses_ssh(None)? => {
            let mut command = vec!["verwalter", "check-ports"];
            command.extend(options.json.then_some("--json"));
            node_programs::run(options.credentials.cluster.as_deref(), &command)
        }
        _ => ctl::run(command),
    })
}
