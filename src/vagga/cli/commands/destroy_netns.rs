//! The `vagga destroy_netns` command, which removes the gateway: the persistent network namespace that
//! connects the networks of services to the host.

use vagga_run::network::gateway;

use super::create_netns::{FLAGS, options};
use super::{BuiltinCommand, BuiltinCommandHandler};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "destroy_netns",
    "Remove the gateway network namespace (uses sudo)",
    BuiltinCommandHandler::Standalone(|_, parsed| gateway::destroy(&options(parsed))),
)
.examples(&["vagga destroy_netns --dry-run"])
.flags(FLAGS);
