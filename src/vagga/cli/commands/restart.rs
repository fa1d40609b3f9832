//! The `vagga _restart` command, which restarts running services.

use super::{BuiltIn, Failure, Globals, Parsed, Project, Work};
use crate::cli::{Arity, Positional};
use crate::vagga::cli::table::RUNNING;
use crate::vagga::run::running_groups::Groups;
use crate::vagga::run::watch::control::Request;

pub const COMMAND: BuiltIn = BuiltIn::new("_restart", "Restart running services", Work::Project(run))
    .examples(&["vagga _restart web"])
    .positionals(&[Positional {
        name: "name",
        arity: Arity::Rest,
        help: "Services or service groups (default: all running services)",
        offer: RUNNING,
    }])
    .rare()
    .yields();

/// Restarts the named services and waits until they are ready.
fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let groups = Groups::of(project)?;
    for target in groups.targets(&parsed.positionals)? {
        let all = || target.group.running.children.keys().map(String::as_str).collect();
        let children: Vec<&str> = match target.child {
            Some(child) => vec![child],
            // A single command cannot be restarted. Send the request anyway, so that its supervisor reports
            // the error.
            None if target.group.running.single => vec![target.group.name()],
            None => all(),
        };
        for child in children {
            let answer = target.group.ask(&Request::Restart(child.to_string()))?;
            let states = answer.map(|answer| answer.children).unwrap_or_default();
            let how = match states.iter().find(|state| state.name == child) {
                Some(state) if !state.is_down => continue,
                Some(state) => &state.state,
                None => "its service group has exited",
            };
            return Err(Failure::new(format!(
                "service {child:?} did not restart: {how}; check its output with `vagga _logs` or \
                 in the group's terminal"
            )));
        }
    }
    Ok(0)
}
