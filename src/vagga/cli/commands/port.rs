//! The `vagga port` command, which prints the host address of a published port.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_run::running_groups::RunningServiceGroups;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag, output,
};
use crate::table::SERVICES;

const PROTOCOL: VaggaCliOptionSpec = flag(&["--protocol"], "`tcp` (the default) or `udp`").takes("PROTOCOL");

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "port",
    "Print the host address of a service's published port",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga port web 80"])
.flags(&[PROTOCOL])
.positionals(&[
    PositionalArg {
        name: "service",
        arity: PositionalArgArity::Required,
        help: "A running service",
        completion: SERVICES,
    },
    PositionalArg {
        name: "port",
        arity: PositionalArgArity::Required,
        help: "Port inside the container",
        completion: ShellCompletionKind::Nothing,
    },
])
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let name = parsed.positional(0);
    let port = parsed.positional(1);
    let port: u16 = port
        .parse()
        .map_err(|_| COMMAND.usage_failure(&format!("invalid port {port:?}; write a number such as 80")))?;
    let groups = RunningServiceGroups::for_project(project)?;
    for target in groups.targets(&[name.into()])? {
        let Some(service) = target
            .child
            .and_then(|child| target.group.record.children.get(child))
        else {
            continue;
        };
        let Some(status) = target.state()?.filter(|status| status.pid.is_some()) else {
            return Err(VaggaError::new(format!("service {name:?} is not running"))
                .with_hint(format!("start it with `vagga restart {name}`")));
        };
        let addresses = match parsed.last(PROTOCOL.key).unwrap_or("tcp") {
            "tcp" => service.published_addresses(&status.moved_ports).collect(),
            "udp" => service.udp_ports.clone(),
            other => {
                return Err(COMMAND.usage_failure(&format!("unknown protocol {other:?}; use tcp or udp")));
            }
        };
        if let Some((address, _)) = addresses.iter().find(|(_, inside)| *inside == port) {
            return output::out(&format!("{address}\n"));
        }
    }
    Err(VaggaError::new(format!("{name:?} does not publish port {port}"))
        .with_hint("`vagga ps` lists the services and their ports"))
}
