//! The `vagga network` command, which simulates network partitions between services.

use common::cli::ShellCompletionKind::Words;
use common::cli::{options, positional};
use vagga_run::network::partition;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, output};

options! {
    struct Options {
        /// fullmesh, isolate, disjoint or split sets which services can reach each other; run executes a program in
        /// the network of a service
        _kind: String = positional("kind")
            .complete(Words(&["fullmesh", "isolate", "disjoint", "split", "run"])),
        /// Service names, with `--` between the sets of disjoint and split; for run: NODE CMD ARG...
        _nodes: Vec<String> = positional("nodes").command_line(),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "network",
    "Simulate network partitions between the services of a group",
    &Handler::<Options>::RawArgs(run),
)
.examples(&["vagga network isolate db", "vagga network fullmesh"])
.uncommon();

fn run(_: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    if super::is_help_request(args) {
        return output::out(&COMMAND.help(args));
    }
    partition::command(args, &COMMAND.usage_failure("Expected KIND [NODE...]").message)
}
