//! The `--monitor` mode of `lithos_ps`: a table of all instances that is refreshed every second.

use std::collections::BTreeMap;
use std::time::Duration;

use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use common::cli::output::redraw;
use common::cli::units;

use super::status::LithosSupervisorStatus;
use crate::running::{self, ProcessTableSnapshot, ProcessTreeCpuMemory, RunningContainer, RunningSupervisor};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// CPU time in clock ticks of each top-level container process and its descendants, keyed by instance name
/// and PID.
type CpuTicksByProcess = BTreeMap<(String, u32), u64>;

/// Redraws the table until the process is interrupted or the terminal is closed.
pub fn run(scan: impl Fn() -> Result<ProcessTableSnapshot, String>) -> Result<i32, String> {
    let mut before = scan()?;
    loop {
        std::thread::sleep(REFRESH_INTERVAL);
        let now = scan()?;
        let trees = running::group_by_supervisor(&now);
        let statuses: Vec<LithosSupervisorStatus> = trees.iter().map(LithosSupervisorStatus::load).collect();
        let interval = now.uptime.saturating_sub(before.uptime).max(1);
        let table = render_table(&cpu_ticks_by_process(&before), interval, &rows(&trees, &statuses));
        redraw(&table).map_err(|e| format!("cannot write to stdout: {e}"))?;
        before = now;
    }
}

/// Returns all instances sorted by name, each paired with the status of its supervisor.
fn rows<'a>(
    trees: &[RunningSupervisor],
    statuses: &'a [LithosSupervisorStatus],
) -> Vec<(RunningContainer, &'a LithosSupervisorStatus)> {
    let tree_rows = |(tree, status): (&RunningSupervisor, &'a LithosSupervisorStatus)| {
        let knots = status.containers_including_missing(tree).into_iter();
        knots.map(|knot| (knot, status)).collect::<Vec<_>>()
    };
    let mut rows: Vec<_> = trees.iter().zip(statuses).flat_map(tree_rows).collect();
    rows.sort_by(|a, b| a.0.name.cmp(&b.0.name));
    rows
}

fn cpu_ticks_by_process(snapshot: &ProcessTableSnapshot) -> CpuTicksByProcess {
    let trees = running::group_by_supervisor(snapshot);
    let knots = trees.iter().flat_map(|tree| &tree.knots);
    let container_ticks = |knot: &RunningContainer| {
        let heads = knot.main_processes.iter();
        heads
            .map(|h| ((knot.full_name(), h.pid), h.cpu_times.iter().sum()))
            .collect::<Vec<_>>()
    };
    knots.flat_map(container_ticks).collect()
}

/// Renders the `--monitor` table. The CPU column shows the usage since the `previous` sample, in percent of
/// one core. `interval` is the age of that sample in clock ticks.
fn render_table(
    previous: &CpuTicksByProcess,
    interval: u64,
    rows: &[(RunningContainer, &LithosSupervisorStatus)],
) -> String {
    let mut lines = vec![["PID", "NAME", "CPU", "THR", "PRC", "MEM", "RST", ""].map(String::from)];
    for (knot, status) in rows {
        let name = knot.full_name();
        let pid = match knot.main_processes.as_slice() {
            [head] => head.pid,
            _ => 0,
        };
        let cpu = cpu_ticks_since(knot, previous) as f64 * 100.0 / interval as f64;
        let (threads, processes) = (total(knot, |h| h.threads), total(knot, |h| h.processes));
        // All instances of a processes file entry share one restart count.
        let restarts = status
            .restarts(knot)
            .map_or("-".into(), |count| count.to_string());
        lines.push([
            pid.to_string(),
            name,
            format!("{cpu:.1}"),
            threads.to_string(),
            processes.to_string(),
            units::size(memory_bytes(knot)),
            restarts,
            status_labels(knot, status).trim_start().into(),
        ]);
    }
    aligned_table([Right, Left, Right, Right, Right, Right, Right, Left], &lines)
}

fn total(knot: &RunningContainer, f: fn(&ProcessTreeCpuMemory) -> u64) -> u64 {
    knot.main_processes.iter().map(f).sum()
}

fn memory_bytes(knot: &RunningContainer) -> u64 {
    total(knot, |h| h.rss + h.swap)
}

/// Returns the clock ticks of CPU time used since the `previous` sample. Processes that are not in that
/// sample are ignored.
fn cpu_ticks_since(knot: &RunningContainer, previous: &CpuTicksByProcess) -> u64 {
    let name = knot.full_name();
    let since = |head: &ProcessTreeCpuMemory| {
        let total_ticks: u64 = head.cpu_times.iter().sum();
        Some(total_ticks.saturating_sub(*previous.get(&(name.clone(), head.pid))?))
    };
    knot.main_processes.iter().filter_map(since).sum()
}

/// Returns the problem labels of a container, such as `<failing>`, as in the default output.
fn status_labels(knot: &RunningContainer, status: &LithosSupervisorStatus) -> String {
    if knot.pid == 0 {
        return " <not running>".into();
    }
    let heads = match knot.main_processes.len() {
        0 => " <failing>".into(),
        1 => String::new(),
        several => format!(" <{several}>"),
    };
    let drift = status
        .drift_label(knot)
        .map_or_else(String::new, |mark| format!(" {mark}"));
    heads + &drift
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::samples;

    #[test]
    fn renders_usage_restarts_and_status_labels() {
        let before = samples::snapshot();
        let mut now = before.clone();
        now.uptime += 100;
        now.processes.get_mut(&22).unwrap().cpu_times[0] += 50;
        let trees = running::group_by_supervisor(&now);
        let unknown = [LithosSupervisorStatus::default()];
        let text = render_table(&cpu_ticks_by_process(&before), 100, &rows(&trees, &unknown));
        let lines: Vec<Vec<&str>> = text.lines().map(|l| l.split_whitespace().collect()).collect();
        assert_eq!(lines[0], ["PID", "NAME", "CPU", "THR", "PRC", "MEM", "RST"]);
        assert_eq!(
            lines[1],
            ["0", "blog/php.0", "0.0", "4", "2", "2.0KiB", "-", "<2>"]
        );
        assert_eq!(lines[2], ["21", "shop/web.0", "50.0", "4", "2", "2.0KiB", "-"]);
        assert_eq!(
            lines[4],
            ["0", "shop/web.2", "0.0", "0", "0", "0B", "-", "<failing>"]
        );
        assert_eq!(lines.len(), 5);
        let status = [LithosSupervisorStatus::sample()];
        let text = render_table(&cpu_ticks_by_process(&before), 100, &rows(&trees, &status));
        let restarts_column = text.find("RST").unwrap();
        let ends: Vec<&str> = text
            .lines()
            .skip(1)
            .map(|line| line.get(restarts_column..).unwrap())
            .collect();
        let marks = [
            "0  <2> <edited: container file, sandbox file>",
            "3",
            "3  <not running>",
            "3  <not configured>",
            "3  <failing> <outdated>",
        ];
        assert_eq!(ends.iter().map(|end| end.trim()).collect::<Vec<_>>(), marks);
    }
}
