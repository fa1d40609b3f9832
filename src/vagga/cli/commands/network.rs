//! The `vagga network` command, which simulates network partitions between services.

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_run::network::partition;

use super::{BuiltinCommand, BuiltinCommandHandler, VaggaError, VaggaGlobalOptions, output};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "network",
    "Simulate network partitions between the services of a group",
    BuiltinCommandHandler::RawArgs(run),
)
.examples(&["vagga network isolate db", "vagga network fullmesh"])
.positionals(&[
    PositionalArg {
        name: "kind",
        arity: PositionalArgArity::Required,
        help: "fullmesh, isolate, disjoint or split sets which services can reach each other; run executes a program in the network of a service",
        completion: ShellCompletionKind::Words(&["fullmesh", "isolate", "disjoint", "split", "run"]),
    },
    PositionalArg {
        name: "nodes",
        arity: PositionalArgArity::Rest,
        help: "Service names, with `--` between the sets of disjoint and split; for run: NODE CMD ARG...",
        completion: ShellCompletionKind::Nothing,
    },
])
.stop_at_positional()
.uncommon();

fn run(_: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    if super::is_help_request(args) {
        return output::out(&COMMAND.help(args));
    }
    partition::command(args, &COMMAND.usage_failure("Expected KIND [NODE...]").message)
}
