//! The `vagga destroy_netns` command, which removes the gateway: the persistent network namespace that
//! connects the networks of services to the host.

use vagga_run::network::gateway;

use super::{BuiltinCommand, Handler};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "destroy_netns",
    "Remove the gateway network namespace (uses sudo)",
    &Handler::Standalone(|_, options| gateway::destroy(&options)),
)
.examples(&["vagga destroy_netns --dry-run"]);
