//! The `--monitor` mode of `lithos_ps`: a table of all instances that is refreshed every second.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::running::{self, Head, Knot, Snapshot, Tree};
use super::known::Known;
use crate::cli::columns::aligned_table;
use crate::cli::columns::Align::{Left, Right};
use crate::cli::output::redraw;
use crate::cli::units;

const INTERVAL: Duration = Duration::from_secs(1);

/// CPU time in clock ticks of each top-level container process and its descendants, keyed by instance name
/// and PID.
type Spent = BTreeMap<(String, u32), u64>;

/// Redraws the table until the process is interrupted or the terminal is closed.
pub fn run(look: impl Fn() -> Result<Snapshot, String>) -> Result<i32, String> {
    let mut before = look()?;
    loop {
        std::thread::sleep(INTERVAL);
        let now = look()?;
        let trees = running::forest(&now);
        let known: Vec<Known> = trees.iter().map(Known::of).collect();
        let interval = now.uptime.saturating_sub(before.uptime).max(1);
        let table = table(&spent(&before), interval, &rows(&trees, &known));
        redraw(&table).map_err(|e| format!("cannot write to stdout: {e}"))?;
        before = now;
    }
}

/// Returns all instances sorted by name, each paired with the status of its supervisor.
fn rows<'a>(trees: &[Tree], known: &'a [Known]) -> Vec<(Knot, &'a Known)> {
    let of_tree = |(tree, known): (&Tree, &'a Known)| {
        let knots = known.with_missing(tree).into_iter();
        knots.map(|knot| (knot, known)).collect::<Vec<_>>()
    };
    let mut rows: Vec<_> = trees.iter().zip(known).flat_map(of_tree).collect();
    rows.sort_by(|a, b| a.0.name.cmp(&b.0.name));
    rows
}

fn spent(snapshot: &Snapshot) -> Spent {
    let trees = running::forest(snapshot);
    let knots = trees.iter().flat_map(|tree| &tree.knots);
    let one = |knot: &Knot| {
        let heads = knot.heads.iter();
        heads
            .map(|h| ((knot.full_name(), h.pid), h.times.iter().sum()))
            .collect::<Vec<_>>()
    };
    knots.flat_map(one).collect()
}

/// Renders the table. CPU usage is in percent of one core since the `previous` sample, which was taken
/// `interval` clock ticks ago.
fn table(earlier: &Spent, interval: u64, rows: &[(Knot, &Known)]) -> String {
    let mut lines = vec![["PID", "NAME", "CPU", "THR", "PRC", "MEM", "RST", ""].map(String::from)];
    for (knot, known) in rows {
        let name = knot.full_name();
        let pid = match knot.heads.as_slice() {
            [head] => head.pid,
            _ => 0,
        };
        let cpu = ticks(knot, earlier) as f64 * 100.0 / interval as f64;
        let (threads, processes) = (total(knot, |h| h.threads), total(knot, |h| h.processes));
        // All instances of a processes file entry share one restart count.
        let restarts = known.restarts(knot).map_or("-".into(), |count| count.to_string());
        lines.push([
            pid.to_string(),
            name,
            format!("{cpu:.1}"),
            threads.to_string(),
            processes.to_string(),
            units::size(bytes(knot)),
            restarts,
            marks(knot, known).trim_start().into(),
        ]);
    }
    aligned_table([Right, Left, Right, Right, Right, Right, Right, Left], &lines)
}

fn total(knot: &Knot, f: fn(&Head) -> u64) -> u64 {
    knot.heads.iter().map(f).sum()
}

fn bytes(knot: &Knot) -> u64 {
    total(knot, |h| h.rss + h.swap)
}

/// Returns the clock ticks of CPU time used since the `previous` sample. Processes that are not in that
/// sample are ignored.
fn ticks(knot: &Knot, earlier: &Spent) -> u64 {
    let name = knot.full_name();
    let since = |head: &Head| {
        let spent: u64 = head.times.iter().sum();
        Some(spent.saturating_sub(*earlier.get(&(name.clone(), head.pid))?))
    };
    knot.heads.iter().filter_map(since).sum()
}

/// Returns the problem labels of a container, such as `<failing>`, as in the default output.
fn marks(knot: &Knot, known: &Known) -> String {
    if knot.pid == 0 {
        return " <not running>".into();
    }
    let heads = match knot.heads.len() {
        0 => " <failing>".into(),
        1 => String::new(),
        several => format!(" <{several}>"),
    };
    let drift = known
        .mark(knot)
        .map_or_else(String::new, |mark| format!(" {mark}"));
    heads + &drift
}

#[cfg(test)]
mod tests {
    use super::super::super::running::samples;
    use super::*;

    #[test]
    fn a_table() {
        let before = samples::snapshot();
        let mut now = before.clone();
        now.uptime += 100;
        now.processes.get_mut(&22).unwrap().times[0] += 50;
        let trees = running::forest(&now);
        let unknown = [Known::default()];
        let text = table(&spent(&before), 100, &rows(&trees, &unknown));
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
        let known = [Known::sample()];
        let text = table(&spent(&before), 100, &rows(&trees, &known));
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
