//! The `vagga _ps` command, which lists running commands and services.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use super::{
    output, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaError, VaggaGlobalOptions,
    VaggaProject,
};
use crate::cli::columns::table;
use crate::config::problem::sanitize_for_terminal;
use crate::sys::proc::{ProcPidStatFields, ProcfsReader};
use crate::sys::time::UnixTime;
use crate::sys::{clock, listeners};
use crate::vagga::run::running_groups::RunningServiceGroups;
use crate::vagga::run::setup::registry::RegisteredServiceGroup;
use crate::vagga::run::supervision::control::ServiceStatusResponse;

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_ps",
    "List running commands and services with their state and ports",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _ps"])
.uncommon()
.overridable();

const TABLE_HEADER: [&str; 6] = ["COMMAND", "SERVICE", "PID", "SINCE", "STATE", "PORTS"];

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, _: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let mut rows = vec![TABLE_HEADER.map(String::from)];
    let mut first_failure = None;
    for group in RunningServiceGroups::for_project(project)?.iter() {
        let children = match group.service_statuses() {
            Ok(children) => children.into_iter(),
            Err(failure) => {
                let pid = group.record.process.to_string();
                rows.push([group.name(), "-", &pid, "-", "unreachable", ""].map(String::from));
                first_failure.get_or_insert(failure);
                continue;
            }
        };
        rows.extend(children.map(|mut child| {
            if group.record.single {
                child.name = "-".into();
            }
            row(group, child)
        }));
    }
    if rows.len() == 1 {
        output::err("vagga: no commands or services are running in this project\n");
        return Ok(0);
    }
    let status = output::out(&sanitize_for_terminal(&table(&rows)))?;
    first_failure.map_or(Ok(status), Err)
}

fn row(group: &RegisteredServiceGroup, child: ServiceStatusResponse) -> [String; 6] {
    let since = |time: UnixTime| clock::time_of_day(UNIX_EPOCH + Duration::from_secs(time.as_secs()));
    let state = match child.restarts {
        0 => child.state,
        n => format!("{}, restarts {n}", child.state),
    };
    let published = group
        .record
        .children
        .get(&child.name)
        .and_then(|service| service.published.as_ref());
    let ports = |pid| match published {
        Some(ports) => Vec::from_iter(
            ports
                .iter()
                .map(|(host, inner)| format!("127.0.0.1:{host}->{inner}")),
        )
        .join(" "),
        None => listening_ports(pid),
    };
    [
        group.name().to_string(),
        child.name,
        child.pid.map_or("-".into(), |pid| pid.to_string()),
        child.since.map_or("-".into(), since),
        state,
        child.pid.map(ports).unwrap_or_default(),
    ]
}

/// Returns the listening ports of the container whose init process is `init_pid`. Ports that the user has no
/// permission to see are omitted.
fn listening_ports(init_pid: i32) -> String {
    let sockets = ProcfsReader::open(Path::new("/proc")).and_then(|mut proc| {
        let pids = process_tree(&mut proc, init_pid.unsigned_abs())?;
        listeners::addresses_of_processes(&proc, &pids)
    });
    let mut ports: Vec<String> = sockets
        .unwrap_or_default()
        .iter()
        .map(ToString::to_string)
        .collect();
    ports.sort();
    ports.dedup();
    ports.join(" ")
}

/// Returns `init_pid` and the PIDs of all its descendants.
fn process_tree(proc: &mut ProcfsReader, init_pid: u32) -> std::io::Result<Vec<u32>> {
    let mut parents = Vec::new();
    for pid in proc.pids()? {
        let stat = proc.read(pid, "stat").ok().and_then(ProcPidStatFields::parse);
        parents.extend(stat.map(|stat| (pid, stat.parent_pid)));
    }
    let mut tree = vec![init_pid];
    let mut next = 0;
    while let Some(parent) = tree.get(next).copied() {
        tree.extend(
            parents
                .iter()
                .filter(|(_, ppid)| *ppid == parent)
                .map(|(pid, _)| *pid),
        );
        next += 1;
    }
    Ok(tree)
}
