//! The `vagga create_netns` command, which creates the gateway: a persistent network namespace that connects
//! the networks of services to the host.

use vagga_run::network::gateway::{self};

use super::{BuiltinCommand, Handler};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "create_netns",
    "Create the gateway network namespace (uses sudo)",
    &Handler::Standalone(|_, options| gateway::create(&options)),
)
.examples(&["vagga create_netns --dry-run"]);
