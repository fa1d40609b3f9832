//! The `vagga _destroy_netns` command, which removes the gateway network namespace.

use super::create_netns::{options, FLAGS};
use super::{BuiltIn, Work};
use crate::vagga::network::gateway;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_destroy_netns",
    "Remove the gateway network namespace (uses sudo)",
    Work::Anywhere(|parsed| gateway::destroy(&options(parsed))),
)
.examples(&["vagga _destroy_netns --dry-run"])
.flags(FLAGS);
