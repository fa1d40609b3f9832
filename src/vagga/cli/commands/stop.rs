//! The `vagga _stop` command, which stops running service groups, services or commands.

use super::{output, BuiltIn, Failure, Globals, Parsed, Project, Work};
use crate::cli::{Arity, Positional};
use crate::vagga::cli::table::RUNNING;
use crate::vagga::run::running_groups::Groups;
use crate::vagga::run::watch::control::Request;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_stop",
    "Stop running service groups, services or commands",
    Work::Project(run),
)
.examples(&["vagga _stop", "vagga _stop web"])
.positionals(&[Positional {
    name: "name",
    arity: Arity::Rest,
    help: "Service groups, services or commands (default: all groups)",
    offer: RUNNING,
}])
.rare()
.yields();

/// Stops the named targets and waits until they have exited.
fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let groups = Groups::of(project)?;
    if parsed.positionals.is_empty() && !groups.has_group() {
        output::err("vagga: no service groups are running in this project\n");
        if let Some(command) = groups.iter().next() {
            let hint = format!(
                "hint: to stop a single command, name it: vagga _stop {}\n",
                command.name()
            );
            output::err(&hint);
        }
        return Ok(0);
    }
    let mut first_failure = None;
    for target in groups.targets(&parsed.positionals)? {
        let request = match target.child {
            Some(child) => Request::Stop(child.to_string()),
            None => Request::End,
        };
        // One unreachable group must not keep the others running.
        if let Err(failure) = target.group.ask(&request) {
            first_failure.get_or_insert(failure);
        }
    }
    first_failure.map_or(Ok(0), Err)
}
