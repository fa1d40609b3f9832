//! The `vagga ps` command, which lists running commands and services.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use common::cli::columns::table;
use common::cli::{PositionalArg, flag, option, options, positional};
use common::config::problem::sanitize_for_terminal;
use sys::proc::{ProcPidStatFields, ProcfsReader};
use sys::time::UnixTime;
use sys::{clock, listeners};
use vagga_base::anonymous_volume::base_group_name;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::setup::service_record::{COMPOSE_GROUP, ServiceRecord};
use vagga_run::supervision::control::{ServiceState, ServiceStatusResponse};

use super::ps_format::ComposeState;
use super::{
    BuiltinCommand, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names, output,
    ps_format,
};
use crate::table::{JSON, RUNNING, ignored};

pub(super) const NAMES: PositionalArg = positional("name")
    .help("Service groups, services or commands (default: all)")
    .complete(RUNNING);

options! {
    struct Options {
        json: bool = JSON,
        /// Print only GROUP/SERVICE for each running service
        quiet: bool = flag(&["-q", "--quiet"]),
        /// Print only the name of each running service
        services: bool = flag(&["--services"]),
        /// Include one-off commands, and all stopped services
        all: bool = flag(&["-a", "--all"]),
        /// Print Compose's fields: `json`, or a template such as '{{.Service}} {{.State}}'
        format: Option<String> = option(&["--format"], "FORMAT"),
        /// List only the services that are `created`, `running`, `restarting` or `exited`
        states: Vec<ComposeState> = option(&["--status"], "STATE") => ComposeState::parse,
        /// The same as --status
        filters: Vec<ComposeState> = option(&["--filter"], "status=STATE")
            => parse_filter,
        _no_trunc: bool = ignored(flag(&["--no-trunc"])),
        names: Vec<String> = NAMES,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "ps",
    "List running commands and services with their state and ports",
    &Handler::Project(run),
)
.examples(&["vagga ps", "vagga ps --json", "vagga ps -q db"])
.details(
    "\nUnlike in Compose, the table lists stopped services while others run, and the\nfield Name has the name that vagga's commands accept.\n",
)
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
    pub state: ServiceState,
    pub exit_code: Option<u8>,
    pub restarts: u32,
    pub ports: Vec<PortRow>,
    /// The result and output of the latest health check, if the service is unhealthy.
    check_failure: Option<String>,
    /// Whether `command` is the name of a one-off command of `service`.
    pub one_off: bool,
    #[serde(skip)]
    pub is_unselected: bool,
    /// `None` if Compose would have no container.
    #[serde(skip)]
    pub compose_state: Option<ComposeState>,
}

#[derive(serde_derive::Serialize)]
pub(super) struct PortRow {
    pub address: String,
    /// The service's own port, if the address is forwarded to it.
    pub target: Option<u16>,
    /// Absent for TCP.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<&'static str>,
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    if u8::from(options.json) + u8::from(options.quiet) + u8::from(options.services) > 1 {
        return Err(COMMAND.usage_failure("use only one of --json, --quiet and --services"));
    }
    let states = [options.states, options.filters].concat();
    let includes_stopped = options.all || !states.is_empty();
    let (mut rows, first_failure) = list(project, &options.names, includes_stopped)?;
    rows.retain(|row| states.is_empty() || row.compose_state.is_some_and(|state| states.contains(&state)));
    let mut notes = String::new();
    let text = if options.json {
        format!("{:#}\n", serde_json::json!(rows))
    } else if options.quiet || options.services {
        rows.retain(|row| row.pid.is_some() || includes_stopped && !row.is_unselected);
        let line = |row: &ProcessRow| {
            let service = row.service.clone()?;
            Some(if options.quiet { row.id() } else { service } + "\n")
        };
        BTreeSet::from_iter(rows.iter().filter_map(line))
            .into_iter()
            .collect()
    } else if let Some(format) = options.format.as_deref().filter(|format| *format != "table") {
        rows.retain(|row| {
            matches!(
                row.compose_state,
                Some(ComposeState::Running | ComposeState::Restarting)
            ) || includes_stopped && !row.is_unselected
        });
        ps_format::render(project, &rows, format).map_err(|text| COMMAND.usage_failure(&text))?
    } else if rows.is_empty() && options.names.is_empty() && states.is_empty() {
        let groups = RunningServiceGroups::for_project(project)?;
        if groups.iter().next().is_some() {
            output::err("vagga: only one-off commands are running; `vagga ps -a` lists them\n");
            return Ok(0);
        }
        output::err("vagga: no commands or services are running in this project\n");
        if !ServiceRecord::list(project, &ProjectStorage::open(project)?)?.is_empty() {
            output::err("hint: `vagga ps -a` lists the stopped services\n");
        }
        groups.report_other_stacks();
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

fn parse_filter(text: &str) -> Result<ComposeState, String> {
    ComposeState::parse(
        text.strip_prefix("status=")
            .ok_or("--filter supports only status=STATE")?,
    )
}

/// Returns the rows that `names` selects, and the error of the first unreachable service group.
pub(super) fn list(
    project: &VaggaProject,
    names: &[String],
    includes_records: bool,
) -> Result<(Vec<ProcessRow>, Option<VaggaError>), VaggaError> {
    let mut rows = Vec::new();
    let mut first_failure = None;
    let groups = RunningServiceGroups::for_project(project)?;
    for group in groups
        .iter()
        .filter(|group| includes_records || group.record.one_off_of.is_none())
    {
        match group.service_statuses() {
            Ok(children) => rows.extend(children.into_iter().map(|child| ProcessRow::new(group, child))),
            Err(failure) => {
                rows.push(ProcessRow {
                    command: group.name().into(),
                    pid: group.record.process.try_into().ok(),
                    state: ServiceState::Described("unreachable".into()),
                    ..ProcessRow::default()
                });
                first_failure.get_or_insert(failure);
            }
        }
    }
    if includes_records {
        let storage = ProjectStorage::open(project)?;
        for record in ServiceRecord::list(project, &storage)? {
            add_record(&mut rows, &record);
        }
        let one_offs = ServiceRecord::list_one_offs(project, &storage)?;
        rows.extend(
            one_offs
                .iter()
                .filter(|record| !groups.has_name(&record.service))
                .map(ProcessRow::of_record),
        );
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
    rows.push(ProcessRow::of_record(record));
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
    fn of_record(record: &ServiceRecord) -> ProcessRow {
        let state = record.state().unwrap_or_default();
        ProcessRow {
            command: match state.one_off_of {
                Some(_) => record.service.clone(),
                None => COMPOSE_GROUP.into(),
            },
            one_off: state.one_off_of.is_some(),
            service: state.one_off_of.or(Some(record.service.clone())),
            state: ServiceState::Described(state.last_state.unwrap_or("stopped".into())),
            compose_state: Some(ComposeState::Exited),
            exit_code: state.exit_code,
            ..ProcessRow::default()
        }
    }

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
            compose_state: match child.pid {
                Some(_) => Some(ComposeState::Running),
                None if child.is_unselected => None,
                None if child.is_active && child.is_down => Some(ComposeState::Restarting),
                None if child.exit_code.is_some() => Some(ComposeState::Exited),
                None => Some(ComposeState::Created),
            },
            one_off: group.record.one_off_of.is_some(),
            service: (!group.record.single)
                .then_some(child.name)
                .or(group.record.one_off_of.clone()),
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

    /// Returns the name that selects only this row's process.
    pub fn id(&self) -> String {
        match &self.service {
            Some(service) if !self.one_off => format!("{}/{service}", self.command),
            _ => self.command.clone(),
        }
    }

    pub fn describe_ports(&self) -> String {
        let ports = self.ports.iter().map(|port| match port.target {
            Some(target) if port.protocol.is_some() => format!("{}->{target}/udp", port.address),
            Some(target) => format!("{}->{target}", port.address),
            None => port.address.clone(),
        });
        Vec::from_iter(ports).join(" ")
    }

    fn into_cells(self) -> [String; 6] {
        let ports = self.describe_ports();
        [
            self.command,
            self.service.unwrap_or("-".into()),
            self.pid.map_or("-".into(), |pid| pid.to_string()),
            self.since.map_or("-".into(), |seconds| {
                clock::time_of_day(UNIX_EPOCH + Duration::from_secs(seconds))
            }),
            match self.restarts {
                0 => self.state.to_string(),
                n => format!("{}, restarts {n}", self.state),
            },
            ports,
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
