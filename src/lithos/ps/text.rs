//! The default output of `lithos_ps`: a text tree of sandboxes (applications), their services and the
//! instances of each service, with resource totals.

use std::fmt::Write;
use std::time::Duration;

use common::cli::units;
use common::metrics::job::{JobState, JobStatus};

use super::status::LithosSupervisorStatus;
use crate::running::{ProcessTreeCpuMemory, RunningContainer, RunningSupervisor, ticks_to_duration};

/// An uptime below this value is shown in red, because the process may be in a crash loop.
const RECENT_START: Duration = Duration::from_secs(30);

/// Applies bold ECMA-48 terminal colours to text if colour is enabled.
#[derive(Clone, Copy)]
struct TextColorizer(bool);

impl TextColorizer {
    fn colorize(self, color: u8, text: &str) -> String {
        if self.0 {
            format!("\x1b[1;{color}m{text}\x1b[0m")
        } else {
            text.to_string()
        }
    }

    fn red(self, text: &str) -> String {
        self.colorize(31, text)
    }

    fn green(self, text: &str) -> String {
        self.colorize(32, text)
    }

    fn blue(self, text: &str) -> String {
        self.colorize(34, text)
    }

    /// Sums the resource usage of the process subtrees in `heads` and formats it as `[PROCESSES/THREADS]
    /// MEMORY`.
    fn format_totals<'a>(self, heads: impl Iterator<Item = &'a ProcessTreeCpuMemory>) -> String {
        let (mut processes, mut threads, mut bytes) = (0, 0, 0);
        for head in heads {
            processes += head.processes;
            threads += head.threads;
            bytes += head.rss + head.swap;
        }
        let (processes, threads) = (processes.to_string(), threads.to_string());
        format!(
            "[{}/{}] {}",
            self.blue(&processes),
            self.blue(&threads),
            self.blue(&units::size(bytes))
        )
    }
}

/// The data needed to render the containers of one supervisor.
#[derive(Clone, Copy)]
struct ContainerListRenderSettings<'a> {
    colors: TextColorizer,
    host_uptime: Duration,
    status: &'a LithosSupervisorStatus,
}

/// Renders all supervisors and their containers.
pub fn render(
    trees: &[(&RunningSupervisor, &LithosSupervisorStatus)],
    host_uptime: Duration,
    color: bool,
) -> String {
    let colors = TextColorizer(color);
    let mut text = String::new();
    for (tree, status) in trees {
        let view = ContainerListRenderSettings {
            colors,
            host_uptime,
            status,
        };
        let heads = tree.knots.iter().flat_map(|k| &k.main_processes);
        let kind = if tree.pid == 0 { "no tree" } else { "tree" };
        let _ = writeln!(
            text,
            "{} {kind} {} {}",
            tree.pid,
            tree.master,
            colors.format_totals(heads)
        );
        let knots = status.containers_including_missing(tree);
        let sandboxes = knots.chunk_by(|a, b| a.name.0 == b.name.0);
        write_branches(&mut text, "  ", sandboxes, |text, knots, child_indent| {
            write_sandbox(text, view, knots, child_indent)
        });
    }
    text
}

/// Writes `items` as the branches of a text tree. For each item, writes the branch symbol and then calls
/// `show`, which writes the item's line and its children.
fn write_branches<'a>(
    text: &mut String,
    indent: &str,
    items: impl Iterator<Item = &'a [RunningContainer]>,
    mut show: impl FnMut(&mut String, &'a [RunningContainer], &str),
) {
    let mut items = items.peekable();
    while let Some(item) = items.next() {
        let last = items.peek().is_none();
        text.push_str(indent);
        text.push_str(if last { "└─" } else { "├─" });
        let child_indent = format!("{indent}{}", if last { "    " } else { "│   " });
        show(text, item, &child_indent);
    }
}

fn write_sandbox(
    text: &mut String,
    view: ContainerListRenderSettings<'_>,
    knots: &[RunningContainer],
    child_indent: &str,
) {
    let name = knots.first().map_or("", |k| k.name.0.as_str());
    let _ = writeln!(
        text,
        "{name} {}",
        view.colors
            .format_totals(knots.iter().flat_map(|k| &k.main_processes))
    );
    let processes = knots.chunk_by(|a, b| a.name.1 == b.name.1);
    write_branches(text, child_indent, processes, |text, knots, child_indent| {
        write_process(text, view, knots, child_indent)
    });
}

/// Writes a processes file entry and its instances. A single instance with index 0 is written without a
/// separate line for the entry.
fn write_process(
    text: &mut String,
    view: ContainerListRenderSettings<'_>,
    knots: &[RunningContainer],
    child_indent: &str,
) {
    if let [knot] = knots
        && knot.name.2 == "0"
    {
        return write_instance(text, view, knot, &restarts_suffix(view, knots));
    }
    let name = knots.first().map_or("", |k| k.name.1.as_str());
    let sums = view
        .colors
        .format_totals(knots.iter().flat_map(|k| &k.main_processes));
    let _ = writeln!(text, "{name} {sums}{}", restarts_suffix(view, knots));
    write_branches(text, child_indent, knots.chunks(1), |text, one, _| {
        one.iter().for_each(|knot| write_instance(text, view, knot, ""));
    });
}

/// Returns the suffix ` restarts:N`, or an empty string if the restart count is zero or unknown.
fn restarts_suffix(view: ContainerListRenderSettings<'_>, knots: &[RunningContainer]) -> String {
    match knots.first().and_then(|knot| view.status.restarts(knot)) {
        Some(count) if count > 0 => format!(" restarts:{}", view.colors.blue(&count.to_string())),
        _ => String::new(),
    }
}

fn format_job(colors: TextColorizer, job: &JobStatus) -> String {
    let label = match &job.revision {
        Some(revision) => format!("<job {job}, revision {}>", revision.escape_debug()),
        None => format!("<job {job}>"),
    };
    match job.state {
        JobState::Running | JobState::Done => colors.green(&label),
        JobState::Failed | JobState::Interrupted => colors.red(&label),
    }
}

fn write_instance(
    text: &mut String,
    view: ContainerListRenderSettings<'_>,
    knot: &RunningContainer,
    end: &str,
) {
    let ContainerListRenderSettings {
        colors,
        host_uptime,
        status,
    } = view;
    let name = knot.full_name();
    let crash = status
        .crashes()
        .get(&name)
        .map(|cause| colors.red(&format!("<crashes: {cause}>")));
    let end = &crash.map_or_else(|| end.to_string(), |crash| format!(" {crash}{end}"));
    let job = status.job(knot).map(|job| format_job(colors, job));
    if let Some(job) = job
        .as_ref()
        .filter(|_| knot.pid == 0 && !status.blocked_by().contains_key(&name))
    {
        let _ = writeln!(text, "(-) {name} {job}");
        return;
    }
    let end = &job.map_or_else(|| end.to_string(), |job| format!(" {job}{end}"));
    if knot.pid == 0 {
        let label = match status.blocked_by().get(&name) {
            Some(blocker) if blocker.is_dependency => {
                format!("<waiting for {} to become ready>", blocker.name)
            }
            Some(blocker) => format!("<waiting for {} to exit>", blocker.name),
            None => "<not running>".to_string(),
        };
        let _ = writeln!(text, "{} {name} {}{end}", colors.red("(-)"), colors.red(&label));
        return;
    }
    let pid = || colors.red(&format!("({})", knot.pid));
    let drift = status
        .drift_label(knot)
        .map_or_else(String::new, |mark| format!(" {}", colors.red(&mark)));
    let _ = match knot.main_processes.as_slice() {
        [] => writeln!(text, "{} {name} {}{drift}{end}", pid(), colors.red("<failing>")),
        [head] => {
            let uptime = host_uptime.saturating_sub(ticks_to_duration(head.start));
            let up = units::seconds(uptime.as_secs());
            let up = if uptime < RECENT_START {
                colors.red(&up)
            } else {
                colors.blue(&up)
            };
            let sums = colors.format_totals([head].into_iter());
            let head = colors.green(&head.pid.to_string());
            writeln!(text, "{head} {name} {up} {sums}{drift}{end}")
        }
        heads => {
            let mark = colors.red(&format!("<{}>", heads.len()));
            let sums = colors.format_totals(heads.iter());
            writeln!(text, "{} {name} {mark} {sums}{drift}{end}", pid())
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::{group_by_supervisor, samples};

    #[test]
    fn renders_tree_with_totals() {
        let snapshot = samples::snapshot();
        let trees = group_by_supervisor(&snapshot);
        let unknown = LithosSupervisorStatus::default();
        let trees = [(&trees[0], &unknown)];
        assert_eq!(
            render(&trees, ticks_to_duration(snapshot.uptime), false),
            "10 tree /m [5/10] 5.0KiB\n\
             \x20 ├─blog [2/4] 2.0KiB\n\
             \x20 │   └─(50) blog/php.0 <2> [2/4] 2.0KiB\n\
             \x20 └─shop [3/6] 3.0KiB\n\
             \x20     └─web [3/6] 3.0KiB\n\
             \x20         ├─21 shop/web.0 1m5s [2/4] 2.0KiB\n\
             \x20         ├─(40) shop/web.2 <failing>\n\
             \x20         └─31 shop/web.10 1m5s [1/2] 1.0KiB\n"
        );
        let colored = render(&trees, Duration::from_secs(11), true);
        assert!(
            colored.contains("\x1b[1;32m21\x1b[0m shop/web.0 \x1b[1;31m1s\x1b[0m"),
            "{colored}"
        );
        assert!(colored.contains("\x1b[1;31m(40)\x1b[0m"), "{colored}");
    }

    #[test]
    fn renders_restarts_and_drift() {
        let snapshot = samples::snapshot();
        let trees = group_by_supervisor(&snapshot);
        assert_eq!(
            render(
                &[(&trees[0], &LithosSupervisorStatus::sample())],
                ticks_to_duration(snapshot.uptime),
                false
            ),
            "10 tree /m [5/10] 5.0KiB\n\
             \x20 ├─blog [2/4] 2.0KiB\n\
             \x20 │   └─(50) blog/php.0 <2> [2/4] 2.0KiB <edited: container file, sandbox file>\n\
             \x20 └─shop [3/6] 3.0KiB\n\
             \x20     └─web [3/6] 3.0KiB restarts:3\n\
             \x20         ├─21 shop/web.0 1m5s [2/4] 2.0KiB\n\
             \x20         ├─(-) shop/web.1 <waiting for blog/php.0 to exit>\n\
             \x20         ├─(40) shop/web.2 <failing> <outdated> <crashes: exit code 1, 3 restarts>\n\
             \x20         └─31 shop/web.10 1m5s [1/2] 1.0KiB <not configured>\n"
        );
    }
}
