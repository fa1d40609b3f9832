//! The `vagga logs` command, which shows the output of running and stopped services.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use common::application::command_line::LogLineOptions;
use common::cli::log_period::LogPeriod;
use common::cli::output::print_colored;
use common::cli::{flag, options, positional};
use sys::calendar::UtcDateTime;
use sys::poll;
use sys::time::UnixTime;
use vagga_base::anonymous_volume::base_group_name;
use vagga_base::failure::IoErrorContextExt;
use vagga_run::running_groups::{RunningServiceGroups, SelectedServiceOrGroup};
use vagga_run::setup::registry::RegisteredServiceGroup;
use vagga_run::setup::service_record::{COMPOSE_GROUP, ServiceRecord};
use vagga_run::supervision::control::{self, ServiceGroupControlRequest};
use vagga_run::supervision::line_prefix::ServiceLinePrefixer;
use vagga_run::supervision::log::{ServiceGroupLog, ServiceLogLine, ServiceLogQuery};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject};
use crate::table::RUNNING;

options! {
    struct Options {
        lines: LogLineOptions,
        /// Do not color the prefixes
        no_color: bool = flag(&["--no-color"]),
        /// Service groups or services (default: all)
        names: Vec<String> = positional("name").complete(RUNNING),
    }
}

pub const COMMAND: BuiltinCommand =
    BuiltinCommand::new("logs", "Show the output of services", &Handler::Project(run))
        .examples(&["vagga logs", "vagga logs --follow --tail 20 web"])
        .uncommon()
        .overridable();

/// A pending log request to one running service group.
struct PendingLogRequest<'a> {
    group: &'a RegisteredServiceGroup,
    query: ServiceLogQuery,
    /// The connection on which the response arrives.
    connection: UnixStream,
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let last = options
        .lines
        .tail
        .as_deref()
        .filter(|text| *text != "all")
        .map(|text| {
            let invalid_value =
                |_| COMMAND.usage_failure(&format!("Invalid value {text:?}: expected a number of lines"));
            text.parse::<usize>().map_err(invalid_value)
        });
    let last = last.transpose()?;
    let period = LogPeriod::parse(
        options.lines.since.as_deref(),
        options.lines.until.as_deref(),
        options.lines.follow,
    );
    let period = period.map_err(|message| COMMAND.usage_failure(&message))?;
    let groups = RunningServiceGroups::for_project(project)?;
    let (records, running_names) = stopped_services(project, &groups, &options.names)?;
    if let (Some(name), None, true) = (
        running_names.first(),
        groups.iter().next(),
        has_compose_services(project, &groups),
    ) && !project.config.commands.contains_key(name)
    {
        crate::one_off::find_service(project, name)?;
    }
    let needs_groups = if options.names.is_empty() {
        groups.has_group() || records.is_empty() && !has_compose_services(project, &groups)
    } else {
        !running_names.is_empty()
    };
    let targets = if needs_groups {
        groups.targets(&running_names)?
    } else {
        Vec::new()
    };
    // A fixed end keeps the selected lines the same for all responses.
    let first_query = ServiceLogQuery {
        last,
        last_until: Some(period.until.unwrap_or_else(UnixTime::now)),
        ..ServiceLogQuery::default()
    };
    let mut sources: Vec<PendingLogRequest<'_>> = Vec::new();
    for (group, children) in by_group(&targets) {
        let query = ServiceLogQuery {
            children,
            ..first_query.clone()
        };
        sources.extend(send_log_request(group, query)?);
    }
    let mut printer = ServiceLogPrinter::new(&sources, &records, &options, period);
    let stored = ServiceGroupLog::of_records(&records).with_action("open the logs")?;
    let mut query = first_query;
    while let lines @ [.., last] = &stored.lines(&query).with_action("read the logs")?[..] {
        printer.print(COMPOSE_GROUP, lines)?;
        if poll::has_hung_up(io::stdout().as_fd()) {
            return Ok(0);
        }
        query.after = last.number;
    }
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
            printer.print(group.name(), &response.lines)?;
            // The process that reads vagga's output may have closed the pipe, as `head` does. This is not an
            // error.
            if poll::has_hung_up(io::stdout().as_fd()) {
                return Ok(0);
            }
            let after = response.lines.last().map(|line| line.number);
            let wait = after.is_none() && options.lines.follow;
            if after.is_some() || wait {
                let after = after.unwrap_or(query.after);
                let is_past_tail = response
                    .lines
                    .last()
                    .is_some_and(|line| Some(line.time) > query.last_until);
                let next = ServiceLogQuery {
                    after,
                    wait,
                    last: query.last.filter(|_| !is_past_tail),
                    ..query
                };
                pending.extend(send_log_request(group, next)?);
            }
        }
        sources = pending;
    }
    Ok(0)
}

/// Returns whether an empty result is the right answer, as in Compose. Another stack suggests a forgotten option.
fn has_compose_services(project: &VaggaProject, groups: &RunningServiceGroups) -> bool {
    !project.compose.services.is_empty() && groups.other_stacks_hint().is_none()
}

/// Returns the selected records of services that no running group has, and the `names` that are left for the groups.
fn stopped_services(
    project: &VaggaProject,
    groups: &RunningServiceGroups,
    names: &[String],
) -> Result<(Vec<ServiceRecord>, Vec<String>), VaggaError> {
    let compose_groups = || {
        groups
            .iter()
            .filter(|group| base_group_name(group.name()) == COMPOSE_GROUP)
    };
    let selects = |name: &str, service: &str| {
        let (group, own) = name.split_once('/').unwrap_or((COMPOSE_GROUP, name));
        name == COMPOSE_GROUP || own == service && base_group_name(group) == COMPOSE_GROUP
    };
    let storage = super::ProjectStorage::open(project)?;
    let mut records = ServiceRecord::list(project, &storage)?;
    records.retain(|record| {
        compose_groups().all(|group| !group.record.children.contains_key(&record.service))
            && (names.is_empty() || names.iter().any(|name| selects(name, &record.service)))
    });
    let one_offs = ServiceRecord::list_one_offs(project, &storage)?.into_iter();
    records.extend(
        one_offs.filter(|record| names.contains(&record.service) && !groups.has_name(&record.service)),
    );
    let is_stopped = |name: &String| {
        let has_record = records.iter().any(|record| selects(name, &record.service));
        let was_never_created =
            project.compose.services.contains_key(name) && has_compose_services(project, groups);
        (has_record || was_never_created) && !groups.has_name(name)
    };
    let running = names.iter().filter(|name| !is_stopped(name)).cloned().collect();
    Ok((records, running))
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
    has_prefixes: bool,
    has_timestamps: bool,
    period: LogPeriod,
}

impl ServiceLogPrinter {
    fn new(
        sources: &[PendingLogRequest<'_>],
        records: &[ServiceRecord],
        options: &Options,
        period: LogPeriod,
    ) -> ServiceLogPrinter {
        let has_multiple_groups = sources.len() > 1;
        let stopped = records.iter();
        let mut labels =
            Vec::from_iter(stopped.map(|record| label(COMPOSE_GROUP, &record.service, has_multiple_groups)));
        for PendingLogRequest { group, query, .. } in sources {
            let children = group.record.children.keys();
            let shown = children.filter(|name| query.children.is_empty() || query.children.contains(name));
            labels.extend(shown.map(|child| label(group.name(), child, has_multiple_groups)));
        }
        let names: Vec<&str> = labels.iter().map(String::as_str).collect();
        ServiceLogPrinter {
            names: ServiceLinePrefixer::new(&names, io::stdout().is_terminal() && !options.no_color),
            has_prefixes: !options.lines.no_prefix,
            has_timestamps: options.lines.timestamps,
            period,
            labels,
            has_multiple_groups,
        }
    }

    fn print(&mut self, group: &str, lines: &[ServiceLogLine]) -> Result<(), VaggaError> {
        let mut text = Vec::new();
        for line in lines {
            let name = label(group, &line.child, self.has_multiple_groups);
            let index = self.labels.iter().position(|label| *label == name);
            if line.follows_gap && Some(line.time) >= self.period.since {
                common::report!("note: older lines of {name} were deleted, because its log is full");
            }
            if !self.period.contains(line.time) {
                continue;
            }
            let line = if self.has_timestamps {
                format!("{} {}\n", timestamp(line.time), line.text)
            } else {
                format!("{}\n", line.text)
            };
            if !self.has_prefixes {
                text.extend(line.bytes());
                continue;
            }
            text.extend(
                self.names
                    .prefix_lines(index.unwrap_or(usize::MAX), line.as_bytes()),
            );
        }
        print_colored(&String::from_utf8_lossy(&text)).with_action("write to stdout")
    }
}

/// Formats `time` with nine decimal places, as Docker does.
fn timestamp(time: UnixTime) -> String {
    let seconds = UtcDateTime::from_seconds(time.as_secs() as i64).to_string();
    format!(
        "{}.{:03}000000Z",
        seconds.trim_end_matches('Z'),
        time.as_millis() % 1000
    )
}

fn label(group: &str, child: &str, has_multiple_groups: bool) -> String {
    if has_multiple_groups {
        format!("{group}/{child}")
    } else {
        child.to_string()
    }
}
