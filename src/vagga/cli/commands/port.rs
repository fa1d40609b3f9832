//! The `vagga port` command, which prints the host address of a published port.

use common::cli::{option, options, positional};
use vagga_run::running_groups::RunningServiceGroups;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, output};
use crate::table::SERVICES;

options! {
    struct Options {
        /// `tcp` (the default) or `udp`
        protocol: String = option(&["--protocol"], "PROTOCOL").default("tcp"),
        /// A running service
        service: String = positional("service").complete(SERVICES),
        /// Port inside the container
        port: u16 = positional("port")
            => |text| text.parse().map_err(|_| format!("invalid port {text:?}; write a number such as 80")),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "port",
    "Print the host address of a service's published port",
    &Handler::Project(run),
)
.examples(&["vagga port web 80"])
.uncommon()
.overridable();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let Options {
        protocol,
        service: name,
        port,
    } = options;
    let groups = RunningServiceGroups::for_project(project)?;
    for target in groups.targets(std::slice::from_ref(&name))? {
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
        let addresses = match protocol.as_str() {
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
