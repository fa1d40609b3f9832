//! The `vagga _create_netns` command, which creates the gateway network namespace.

use super::{flag, BuiltIn, Flag, Parsed, Work};
use crate::vagga::network::gateway::{self, Options};

const DRY_RUN: Flag = flag(&["-n", "--dry-run"], "Print the commands without running them");
const NO_IPTABLES: Flag = flag(&["--no-iptables"], "Do not change the host's firewall rules");
const HOST_PART: Flag = flag(
    &["--host-part"],
    "Internal: run only the privileged steps, for this process and directory",
)
.takes("PID:DIR")
.once()
.offered(0);

/// The flags that `_create_netns` and `_destroy_netns` share.
pub const FLAGS: &[Flag] = &[DRY_RUN, NO_IPTABLES, HOST_PART];

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_create_netns",
    "Create the gateway network namespace (uses sudo)",
    Work::Anywhere(|parsed| gateway::create(&options(parsed))),
)
.examples(&["vagga _create_netns --dry-run"])
.flags(FLAGS);

/// Converts the parsed flags to gateway options.
pub fn options(parsed: &Parsed) -> Options {
    Options {
        dry_run: parsed.has(DRY_RUN.key),
        no_iptables: parsed.has(NO_IPTABLES.key),
        host_part: parsed.last(HOST_PART.key).map(String::from),
    }
}
