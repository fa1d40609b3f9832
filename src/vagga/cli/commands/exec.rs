//! The `vagga _exec` command, which runs a program inside a running service or command.

use super::{BuiltIn, Failure, Globals, Parsed, Project, Work};
use crate::cli::{Arity, Offer, Positional};
use crate::vagga::cli::table::RUNNING;
use crate::vagga::run::running_groups::Groups;
use crate::vagga::run::watch::neighbour;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_exec",
    "Run a program inside a running service or command, as its user",
    Work::Project(run),
)
.examples(&["vagga _exec web sh", "vagga _exec run/db psql"])
.positionals(&[
    Positional {
        name: "child",
        arity: Arity::Required,
        help: "The running command or service: COMMAND, CHILD or GROUP/CHILD",
        offer: RUNNING,
    },
    Positional {
        name: "command",
        arity: Arity::Required,
        help: "Program to run",
        offer: Offer::Nothing,
    },
    Positional {
        name: "args",
        arity: Arity::Rest,
        help: "Arguments for the program, passed unchanged",
        offer: Offer::Nothing,
    },
])
.stops()
.rare()
.yields();

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let name = parsed.positionals.get(..1).unwrap_or_default();
    let groups = Groups::of(project)?;
    let targets = groups.targets(name)?;
    let Some(target) = targets
        .first()
        .filter(|target| target.child.is_some() || target.group.running.single)
    else {
        let failure = Failure::new(format!("{:?} is a service group", parsed.word(0)));
        return Err(failure.with_hint("name one of its services; `vagga _ps` lists them"));
    };
    match target.state()? {
        Some(child) => match child.pid {
            Some(pid) => neighbour::run(pid, parsed.after(1)),
            None => Err(Failure::new(format!(
                "{:?} is not running (state: {}); `vagga _logs` shows its output",
                parsed.word(0),
                child.state
            ))),
        },
        None => Err(Failure::new(format!("{:?} has exited", target.group.name()))),
    }
}
