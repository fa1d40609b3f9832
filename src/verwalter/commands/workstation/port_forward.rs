//! `verwalter port-forward`, which connects a local port to a service of an application.

use verwalter_model::failure::run_command;

use super::flags::{APP, CLUSTER, WorkstationOption, WorkstationProgram, required};
use super::session;
use crate::app::port_forward;

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter port-forward shop db 15432:5432"],
    flags: &[CLUSTER],
    positionals: &[
        APP,
        required("SERVICE", "Name of the service"),
        port_forward::PORTS,
    ],
    ..WorkstationProgram::new(
        "verwalter port-forward",
        "connects a local port to a service, such as the database",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let [application, service, ports] = [0, 1, 2].map(|index| parsed.positional(index));
        port_forward::run(application, service, ports, || {
            session::connect(parsed.last(WorkstationOption::Cluster))
        })
    })
}
