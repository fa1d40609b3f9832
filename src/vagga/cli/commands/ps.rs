//! The `vagga ps` command, which lists running commands and services.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use common::cli::columns::table;
use common::cli::{PositionalArg, PositionalArgArity};
use common::config::problem::sanitize_for_terminal;
use sys::proc::{ProcPidStatFields, ProcfsReader};
use sys::time::UnixTime;
use sys::{clock, listeners};
use vagga_base::anonymous_volume::base_group_name;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::setup::service_record::{ServiceRecord, COMPOSE_GROUP};
use vagga_run::supervision::control::ServiceStatusResponse;

use super::application::JSON;
use super::{
    flag, names, output, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, ProjectStorage,
    VaggaCliOptionSpec, VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::table::{ignored_flag, RUNNING};

const QUIET: VaggaCliOptionSpec = flag(
    &["-q", "--quiet"],
    "Print only GROUP/SERVICE for each running service",
);
const SERVICES: VaggaCliOptionSpec = flag(&["--services"], "Print only the name of each running service");
const ALL: VaggaCliOptionSpec = flag(
    &["-a", "--all"],
    "Include all stopped services, also after the whole group has stopped",
);

pub(super) const NAMES: PositionalArg = PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Service groups, services or commands (default: all)",
    completion: RUNNING,
};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "ps",
    "List running commands and services with their state and ports",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga ps", "vagga ps --json", "vagga ps -q db"])
.details(
    "\nUnlike Compose, this has --json instead of --format, and lists stopped services\nwhile others run.\n",
)
.flags(&[JSON, QUIET, SERVICES, ALL, ignored_flag(&["--no-trunc"])])
.positionals(&[NAMES])
.uncommon()
.overridable();

const TABLE_HEADER: [&str; 6] = ["COMMAND", "SERVICE", "PID", "SINCE", "STATE", "PORTS"];

/// One row of the table, and one element of the JSON array.
#[derive(Default, serde_derive::Serialize)]
pub(super) struct ProcessRow {
    pub command: String,
    pub service: Option<String>,
    pub pid: Option<i32>,
    /// Seconds since the Unix epoch.
    since: Option<u64>,
    pub state: String,
    exit_code: Option<u8>,
    pub restarts: u32,
    ports: Vec<PortRow>,
    /// The result and output of the latest health check, if the service is unhealthy.
    check_failure: Option<String>,
    #[serde(skip)]
    pub is_unselected: bool,
}

#[derive(serde_derive::Serialize)]
struct PortRow {
    address: String,
    /// The service's own port, if the address is forwarded to it.
    target: Option<u16>,
    /// Absent for TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'static str>,
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    if [JSON, QUIET, SERVICES]
        .iter()
        .filter(|option| parsed.has(option.key))
        .count()
        > 1
    {
        return Err(COMMAND.usage_failure("use only one of --json, --quiet and --services"));
    }
    let (mut rows, first_failure) = list(project, &parsed.positionals, parsed.has(ALL.key))?;
    let mut notes = String::new();
    let text = if parsed.has(JSON.key) {
        format!("{:#}\n", serde_json::json!(rows))
    } else if parsed.has(QUIET.key) || parsed.has(SERVICES.key) {
        rows.retain(|row| row.pid.is_some() || parsed.has(ALL.key) && !row.is_unselected);
        let line = |row: &ProcessRow| {
            let service = row.service.as_ref()?;
            Some(if parsed.has(QUIET.key) {
                format!("{}/{service}\n", row.command)
            } else {
                format!("{service}\n")
            })
        };
        rows.iter().filter_map(line).collect()
    } else if rows.is_empty() && parsed.positionals.is_empty() {
        output::err("vagga: no commands or services are running in this project\n");
        if !ServiceRecord::list(project, &ProjectStorage::open(project)?)?.is_empty() {
            output::err("hint: `vagga ps -a` lists the stopped services\n");
        }
        RunningServiceGroups::for_project(project)?.report_other_stacks();
        return Ok(0);
    } else {
        for row in &rows {
            if let Some((service, failure)) = row.service.as_ref().zip(row.check_failure.as_ref()) {
                notes += &format!("vagga: {service}: {failure}\n");
            }
        }
        let header = std::iter::once(TABLE_HEADER.map(String::from));
        table(&Vec::from_iter(
            header.chain(rows.into_iter().map(ProcessRow::into_cells)),
        ))
    };
    let status = output::out(&sanitize_for_terminal(&text))?;
    output::err(&sanitize_for_terminal(&notes));
    first_failure.map_or(Ok(status), Err)
}

/// Returns the rows that `names` selects, and the error of the first unreachable service group.
pub(super) fn list(
    project: &VaggaProject,
    names: &[String],
    includes_records: bool,
) -> Result<(Vec<ProcessRow>, Option<VaggaError>), VaggaError> {
    let mut rows = Vec::new();
    let mut first_failure = None;
    for group in RunningServiceGroups::for_project(project)?.iter() {
        match group.service_statuses() {
            Ok(children) => rows.extend(children.into_iter().map(|child| ProcessRow::new(group, child))),
            Err(failure) => {
                rows.push(ProcessRow {
                    command: group.name().into(),
                    pid: group.record.process.try_into().ok(),
                    state: "unreachable".into(),
                    ..ProcessRow::default()
                });
                first_failure.get_or_insert(failure);
            }
        }
    }
    if includes_records {
        for record in ServiceRecord::list(project, &ProjectStorage::open(project)?)? {
            add_record(&mut rows, &record);
        }
    }
    select_rows(project, &mut rows, names)?;
    Ok((rows, first_failure))
}

/// Adds the row of a stopped service, unless a running group has a more recent state.
fn add_record(rows: &mut Vec<ProcessRow>, record: &ServiceRecord) {
    let is_same = |row: &ProcessRow| {
        row.service.as_ref() == Some(&record.service) && base_group_name(&row.command) == COMPOSE_GROUP
    };
    if rows.iter().any(|row| is_same(row) && !row.is_unselected) {
        return;
    }
    rows.retain(|row| !is_same(row));
    let state = record.state().unwrap_or_default();
    rows.push(ProcessRow {
        command: Some(state.group)
            .filter(|name| !name.is_empty())
            .unwrap_or(COMPOSE_GROUP.into()),
        service: Some(record.service.clone()),
        state: state.last_state.unwrap_or("stopped".into()),
        exit_code: state.exit_code,
        ..ProcessRow::default()
    });
}

/// Keeps the rows that `requested` names, or all if it is empty. A configured service may have no row.
fn select_rows(
    project: &VaggaProject,
    rows: &mut Vec<ProcessRow>,
    requested: &[String],
) -> Result<(), VaggaError> {
    let is_service = |name: &str, group: &str, service: &str| {
        name == service || name.split_once('/') == Some((group, service))
    };
    let selects = |name: &str, row: &ProcessRow| {
        name == row.command
            || row
                .service
                .as_ref()
                .is_some_and(|service| is_service(name, &row.command, service))
    };
    for name in requested {
        let is_known = rows.iter().any(|row| selects(name, row))
            || project.config.commands.contains_key(name)
            || names::services(&project.config).any(|(group, service, _)| is_service(name, group, service));
        if !is_known {
            return Err(
                VaggaError::new(format!("no command or service is named {name:?}"))
                    .with_hint("run `vagga ps` to list the running commands and services"),
            );
        }
    }
    if !requested.is_empty() {
        rows.retain(|row| requested.iter().any(|name| selects(name, row)));
    }
    Ok(())
}

impl ProcessRow {
    fn new(group: &RegisteredServiceGroup, child: ServiceStatusResponse) -> ProcessRow {
        let claimed = group.record.children.get(&child.name);
        let ports = |pid| match claimed.filter(|claimed| claimed.published.is_some()) {
            Some(claimed) => claimed
                .published_addresses(&child.moved_ports)
                .map(|(address, target)| PortRow {
                    address: address.to_string(),
                    target: Some(target),
                    protocol: None,
                })
                .chain(claimed.udp_ports.iter().map(|(address, target)| PortRow {
                    address: address.to_string(),
                    target: Some(*target),
                    protocol: Some("udp"),
                }))
                .collect(),
            None => listening_ports(pid)
                .into_iter()
                .map(|address| PortRow {
                    address,
                    target: None,
                    protocol: None,
                })
                .collect(),
        };
        ProcessRow {
            command: group.name().into(),
            service: (!group.record.single).then_some(child.name),
            pid: child.pid,
            since: child.since.map(UnixTime::as_secs),
            state: child.state,
            exit_code: child.exit_code,
            restarts: child.restarts,
            check_failure: child.check_failure,
            is_unselected: child.is_unselected,
            ports: child.pid.map(ports).unwrap_or_default(),
        }
    }

    fn into_cells(self) -> [String; 6] {
        let ports = self.ports.into_iter().map(|port| match port.target {
            Some(target) if port.protocol.is_some() => format!("{}->{target}/udp", port.address),
            Some(target) => format!("{}->{target}", port.address),
            None => port.address,
        });
        [
            self.command,
            self.service.unwrap_or("-".into()),
            self.pid.map_or("-".into(), |pid| pid.to_string()),
            self.since.map_or("-".into(), |seconds| {
                clock::time_of_day(UNIX_EPOCH + Duration::from_secs(seconds))
            }),
            match self.restarts {
                0 => self.state,
                n => format!("{}, restarts {n}", self.state),
            },
            Vec::from_iter(ports).join(" "),
        ]
    }
}

/// Returns the listening ports of the container whose init process is `init_pid`. Ports that the user has no
/// permission to see are omitted.
fn listening_ports(init_pid: i32) -> Vec<String> {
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
    ports
}

/// Returns `init_pid` and the PIDs of all its descendants.
pub(super) fn process_tree(proc: &mut ProcfsReader, init_pid: u32) -> std::io::Result<Vec<u32>> {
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
