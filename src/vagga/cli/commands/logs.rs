//! The `vagga _logs` command, which shows the output of running services.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use common::cli::output::print_colored;
use common::cli::{PositionalArg, PositionalArgArity};
use sys::poll;
use vagga_base::failure::IoErrorContextExt;
use vagga_run::running_groups::{RunningServiceGroups, SelectedServiceOrGroup};
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::supervision::control::{self, ServiceGroupControlRequest};
use vagga_run::supervision::line_prefix::ServiceLinePrefixer;
use vagga_run::supervision::log::{ServiceLogLine, ServiceLogQuery};

use super::{
    flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject,
};
use crate::table::RUNNING;

pub(super) const FOLLOW: VaggaCliOptionSpec = flag(
    &["-f", "--follow"],
    "Keep printing new output until the groups exit",
);
pub(super) const TAIL: VaggaCliOptionSpec =
    flag(&["-n", "--tail"], "Show only the last NUMBER lines of each group")
        .takes("NUMBER")
        .once();

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "_logs",
    "Show the output of running services",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _logs", "vagga _logs --follow --tail 20 web"])
.flags(&[FOLLOW, TAIL])
.positionals(&[PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Service groups or services (default: all)",
    completion: RUNNING,
}])
.uncommon()
.overridable();

/// A pending log request to one running service group.
struct PendingLogRequest<'a> {
    group: &'a RegisteredServiceGroup,
    query: ServiceLogQuery,
    /// The connection on which the response arrives.
    connection: UnixStream,
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let last = parsed.last(TAIL.key).map(|text| {
        let invalid_value =
            |_| COMMAND.usage_failure(&format!("Invalid value {text:?}: expected a number of lines"));
        text.parse::<usize>().map_err(invalid_value)
    });
    let last = last.transpose()?;
    let groups = RunningServiceGroups::for_project(project)?;
    let mut sources: Vec<PendingLogRequest<'_>> = Vec::new();
    for (group, children) in by_group(&groups.targets(&parsed.positionals)?) {
        let query = ServiceLogQuery {
            children,
            last,
            ..ServiceLogQuery::default()
        };
        sources.extend(send_log_request(group, query)?);
    }
    let mut printer = ServiceLogPrinter::new(&sources);
    while !sources.is_empty() {
        let fds: Vec<_> = sources.iter().map(|source| source.connection.as_fd()).collect();
        let ready = poll::wait(&fds, None).with_action("wait for the output of the services")?;
        let mut pending = Vec::new();
        for (source, is_ready) in sources.into_iter().zip(ready) {
            if !is_ready {
                pending.push(source);
                continue;
            }
            let PendingLogRequest {
                group,
                query,
                connection,
            } = source;
            let Some(response) = group.check_response(control::receive(connection))? else {
                continue;
            };
            // The process that reads vagga's output may have closed the pipe, as `head` does. This is not an
            // error.
            if printer.print(group, &response.lines).is_err() {
                return Ok(0);
            }
            let after = response.lines.last().map(|line| line.number);
            let wait = after.is_none() && parsed.has(FOLLOW.key);
            if after.is_some() || wait {
                let after = after.unwrap_or(query.after);
                let next = ServiceLogQuery {
                    after,
                    wait,
                    last: None,
                    ..query
                };
                pending.extend(send_log_request(group, next)?);
            }
        }
        sources = pending;
    }
    Ok(0)
}

/// Groups `targets` by service group. Returns each group with the names of its selected services. An empty
/// list of names stands for all services of the group.
fn by_group<'a>(targets: &[SelectedServiceOrGroup<'a>]) -> Vec<(&'a RegisteredServiceGroup, Vec<String>)> {
    let mut groups: Vec<(&RegisteredServiceGroup, Vec<String>)> = Vec::new();
    for target in targets {
        let existing = groups
            .iter_mut()
            .find(|(group, _)| std::ptr::eq(*group, target.group));
        let child = target.child.map(String::from);
        match (existing, child) {
            (Some((_, children)), Some(child)) if !children.is_empty() => children.push(child),
            (Some((_, children)), _) => children.clear(),
            (None, child) => groups.push((target.group, child.into_iter().collect())),
        }
    }
    groups
}

/// Sends a log request to `group`. Returns `None` if the group has just exited.
fn send_log_request(
    group: &RegisteredServiceGroup,
    query: ServiceLogQuery,
) -> Result<Option<PendingLogRequest<'_>>, VaggaError> {
    match group.send_request(&ServiceGroupControlRequest::Log(query.clone())) {
        Ok(connection) => Ok(Some(PendingLogRequest {
            group,
            query,
            connection,
        })),
        Err(e) => group.check_response(Err(e)).map(|_| None),
    }
}

/// Prints log lines prefixed with the service name. If there are several service groups, the prefix also
/// includes the group's name.
struct ServiceLogPrinter {
    labels: Vec<String>,
    names: ServiceLinePrefixer,
    has_multiple_groups: bool,
}

impl ServiceLogPrinter {
    fn new(sources: &[PendingLogRequest<'_>]) -> ServiceLogPrinter {
        let has_multiple_groups = sources.len() > 1;
        let mut labels = Vec::new();
        for PendingLogRequest { group, query, .. } in sources {
            let children = group.record.children.keys();
            let shown = children.filter(|name| query.children.is_empty() || query.children.contains(name));
            labels.extend(shown.map(|child| label(group, child, has_multiple_groups)));
        }
        let names: Vec<&str> = labels.iter().map(String::as_str).collect();
        ServiceLogPrinter {
            names: ServiceLinePrefixer::new(&names, io::stdout().is_terminal()),
            labels,
            has_multiple_groups,
        }
    }

    fn print(&mut self, group: &RegisteredServiceGroup, lines: &[ServiceLogLine]) -> io::Result<()> {
        let mut text = Vec::new();
        for line in lines {
            let name = label(group, &line.child, self.has_multiple_groups);
            let index = self.labels.iter().position(|label| *label == name);
            let line = format!("{}\n", line.text);
            text.extend(
                self.names
                    .prefix_lines(index.unwrap_or(usize::MAX), line.as_bytes()),
            );
        }
        print_colored(&String::from_utf8_lossy(&text))
    }
}

fn label(group: &RegisteredServiceGroup, child: &str, has_multiple_groups: bool) -> String {
    if has_multiple_groups {
        format!("{}/{child}", group.name())
    } else {
        child.to_string()
    }
}
