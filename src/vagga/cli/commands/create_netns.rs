//! The `vagga create_netns` command, which creates the gateway: a persistent network namespace that connects
//! the networks of services to the host.

use vagga_run::network::gateway::{self, NetworkGatewayOptions};

use super::{BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, flag};

const DRY_RUN: VaggaCliOptionSpec = flag(&["-n", "--dry-run"], "Print the commands without running them");
const NO_IPTABLES: VaggaCliOptionSpec = flag(&["--no-iptables"], "Do not change the host's firewall rules");
const HOST_PART: VaggaCliOptionSpec = flag(
    &["--host-part"],
    "Internal: run only the privileged steps, for this process and directory",
)
.takes("PID:DIR")
.once()
.suggest_first(0);

/// The flags that `create_netns` and `destroy_netns` share.
pub const FLAGS: &[VaggaCliOptionSpec] = &[DRY_RUN, NO_IPTABLES, HOST_PART];

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "create_netns",
    "Create the gateway network namespace (uses sudo)",
    BuiltinCommandHandler::Standalone(|_, parsed| gateway::create(&options(parsed))),
)
.examples(&["vagga create_netns --dry-run"])
.flags(FLAGS);

/// Converts the parsed flags to the options for creating or destroying the gateway network namespace.
pub fn options(parsed: &ParsedVaggaArgs) -> NetworkGatewayOptions {
    NetworkGatewayOptions {
        dry_run: parsed.has(DRY_RUN.key),
        no_iptables: parsed.has(NO_IPTABLES.key),
        host_part: parsed.last(HOST_PART.key).map(String::from),
    }
}
