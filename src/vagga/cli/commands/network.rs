//! The `vagga _network` command, which simulates network partitions between services.

use super::{output, BuiltIn, Failure, Globals, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::network::partition;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_network",
    "Simulate network partitions between the services of a group",
    Work::Words(run),
)
.examples(&["vagga _network isolate db", "vagga _network fullmesh"])
.positionals(&[
    Positional {
        name: "kind",
        arity: Arity::Required,
        help: "fullmesh, isolate, disjoint or split sets which services can reach each other; run executes a program in the network of a service",
        offer: Offer::Words(&["fullmesh", "isolate", "disjoint", "split", "run"]),
    },
    Positional {
        name: "nodes",
        arity: Arity::Rest,
        help: "Service names, with `--` between the sets of disjoint and split; for run: NODE CMD ARG...",
        offer: Offer::Nothing,
    },
])
.stops()
.rare();

fn run(_: &Globals, args: &[String]) -> Result<u8, Failure> {
    if super::asks_for_help(args) {
        return output::out(&COMMAND.help());
    }
    partition::command(args, &COMMAND.wrong("Expected KIND [NODE...]").message)
}
