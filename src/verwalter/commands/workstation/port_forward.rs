//! `verwalter port-forward`, which connects a local port to a service of an application.

use common::cli::{CliProgramSpec, options, positional};
use verwalter_model::failure::run_command;

use super::flags::{APP, ClusterOption};
use super::session;
use crate::app::port_forward;

options! {
    struct Options {
        cluster: ClusterOption,
        application: String = APP,
        /// Name of the service
        service: String = positional("SERVICE"),
        /// The service's TCP port. The local port is the same by default, and 0 selects a free one
        ports: String = positional("[LOCAL:]PORT"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter port-forward shop db 15432:5432"],
    ..CliProgramSpec::of::<Options>(
        "verwalter port-forward",
        "connects a local port to a service, such as the database",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let connect = || session::connect(options.cluster.name.as_deref());
        port_forward::run(&options.application, &options.service, &options.ports, connect)
    })
}
