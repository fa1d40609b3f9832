//! `verwalter maintenance`, which switches an application's maintenance page on and off.

use common::cli::CliOption;
use verwalter_model::failure::{CommandFailure, run_command};

use super::apply::apply_files;
use super::flags::{
    APP, CLUSTER, DRY_RUN, FORCE, WorkstationOption, WorkstationProgram, configuring_program, required,
};
use super::select_cluster;

const SETTING: &[&str] = &["application", "maintenance"];

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter maintenance shop on"],
    flags: &[
        CliOption::new(WorkstationOption::Message, &["--message"], "Text of the page").takes("TEXT"),
        CLUSTER,
        DRY_RUN,
        FORCE,
    ],
    positionals: &[APP, required("STATE", "on or off")],
    ..configuring_program(
        "verwalter maintenance",
        "shows a maintenance page on an application's domains, while its services keep running",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let page = match (parsed.positional(1), parsed.last(WorkstationOption::Message)) {
            ("on", message) => Some(message.unwrap_or_default()),
            ("off", None) => None,
            _ => {
                return Err(CommandFailure::usage(
                    "expected `on`, `on --message TEXT` or `off` after the application",
                ));
            }
        };
        let cluster = select_cluster(&parsed)?;
        let mut sandbox = cluster.sandbox(parsed.positional(0))?;
        match page {
            Some(text) => sandbox.set(SETTING, text)?,
            None => sandbox.unset(SETTING)?,
        }
        apply_files(&parsed, &cluster, vec![sandbox])
    })
}
