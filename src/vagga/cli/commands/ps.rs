//! The `vagga _ps` command, which lists running commands and services.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::{output, BuiltIn, Failure, Globals, Parsed, Project, Work};
use crate::cli::columns::table;
use crate::config::problem::shown;
use crate::sys::proc::{Proc, Stat};
use crate::sys::{clock, listeners};
use crate::vagga::run::running_groups::Groups;
use crate::vagga::run::watch::control::Child;

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_ps",
    "List running commands and services with their state and ports",
    Work::Project(run),
)
.examples(&["vagga _ps"])
.rare()
.yields();

const HEAD: [&str; 6] = ["COMMAND", "SERVICE", "PID", "SINCE", "STATE", "PORTS"];

fn run(project: &Project, _: &Globals, _: &Parsed) -> Result<u8, Failure> {
    let mut rows = vec![HEAD.map(String::from)];
    let mut first_failure = None;
    for group in Groups::of(project)?.iter() {
        let children = match group.children() {
            Ok(children) => children.into_iter(),
            Err(failure) => {
                let pid = group.running.process.to_string();
                rows.push([group.name(), "-", &pid, "-", "unreachable", ""].map(String::from));
                first_failure.get_or_insert(failure);
                continue;
            }
        };
        rows.extend(children.map(|mut child| {
            if group.running.single {
                child.name = "-".into();
            }
            row(group.name(), child)
        }));
    }
    if rows.len() == 1 {
        output::err("vagga: no commands or services are running in this project\n");
        return Ok(0);
    }
    let status = output::out(&shown(&table(&rows)))?;
    first_failure.map_or(Ok(status), Err)
}

fn row(command: &str, child: Child) -> [String; 6] {
    let since = |seconds| clock::time_of_day(UNIX_EPOCH + Duration::from_secs(seconds));
    let state = match child.restarts {
        0 => child.state,
        n => format!("{}, restarts {n}", child.state),
    };
    [
        command.to_string(),
        child.name,
        child.pid.map_or("-".into(), |pid| pid.to_string()),
        child.since.map_or("-".into(), since),
        state,
        child.pid.map(ports).unwrap_or_default(),
    ]
}

/// Returns the listening ports of the container whose init process is `init_pid`. Ports that the user has no
/// permission to see are omitted.
fn ports(first: i32) -> String {
    let found = Proc::open(Path::new("/proc")).and_then(|mut proc| {
        let pids = container(&mut proc, first.unsigned_abs())?;
        listeners::of_processes(&proc, &pids)
    });
    let mut ports: Vec<String> = found
        .unwrap_or_default()
        .iter()
        .map(ToString::to_string)
        .collect();
    ports.sort();
    ports.dedup();
    ports.join(" ")
}

/// Returns `init_pid` and the PIDs of all its descendants.
fn container(proc: &mut Proc, first: u32) -> std::io::Result<Vec<u32>> {
    let mut parents = Vec::new();
    for pid in proc.pids()? {
        let stat = proc.read(pid, "stat").ok().and_then(Stat::parse);
        parents.extend(stat.map(|stat| (pid, stat.parent)));
    }
    let mut found = vec![first];
    let mut next = 0;
    while let Some(parent) = found.get(next).copied() {
        found.extend(
            parents
                .iter()
                .filter(|(_, of)| *of == parent)
                .map(|(pid, _)| *pid),
        );
        next += 1;
    }
    Ok(found)
}
