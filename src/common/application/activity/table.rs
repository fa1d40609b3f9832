//! The table of `vagga top`. States have their own lines, so that a narrow terminal shows their whole text.

use std::cmp::Reverse;

use super::InstanceActivity;
use crate::cli::columns::ColumnAlignment::{self, Left, Right};
use crate::cli::columns::aligned_table;
use crate::cli::units;

/// A column's heading, its alignment, and the function that returns its cell if the value is known.
pub struct ActivityColumn(
    &'static str,
    ColumnAlignment,
    fn(&InstanceActivity) -> Option<String>,
);

const CPU: ActivityColumn = ActivityColumn("CPU", Right, |row| Some(format!("{:.1}%", row.cpu_percent?)));
const MEMORY: ActivityColumn = ActivityColumn("MEMORY", Right, |row| row.memory_bytes.map(units::size));
const RESTARTS: ActivityColumn = ActivityColumn("RESTARTS", Right, |row| Some(row.restarts?.to_string()));
const STATUS: ActivityColumn = ActivityColumn("STATUS", Left, |row| Some(row.status.clone()));

pub const LOCAL_COLUMNS: [ActivityColumn; 5] = [
    ActivityColumn("SERVICE", Left, |row| Some(row.service.clone())),
    CPU,
    MEMORY,
    RESTARTS,
    STATUS,
];

pub const CLUSTER_COLUMNS: [ActivityColumn; 9] = [
    ActivityColumn("INSTANCE", Left, |row| {
        let number = row.number.map_or("?".into(), |number| number.to_string());
        Some(format!("{}.{number}", row.service))
    }),
    ActivityColumn("NODE", Left, |row| row.node.clone()),
    ActivityColumn("RELEASE", Left, |row| row.release.clone()),
    CPU,
    MEMORY,
    ActivityColumn("LIMIT", Right, |row| match row.memory_limit_bytes {
        Some(limit) => Some(units::size(limit)),
        None => row.memory_bytes.map(|_| "none".into()),
    }),
    RESTARTS,
    ActivityColumn("OOM KILLS", Right, |row| Some(row.oom_kills?.to_string())),
    STATUS,
];

pub fn render<const N: usize>(columns: &[ActivityColumn; N], instances: &[InstanceActivity]) -> String {
    let mut rows = vec![
        columns
            .each_ref()
            .map(|ActivityColumn(heading, ..)| heading.to_string()),
    ];
    for instance in instances {
        let cells = columns.each_ref().map(|ActivityColumn(.., cell)| cell(instance));
        rows.push(cells.map(|cell| single_line(cell.as_deref().unwrap_or("?"))));
    }
    let alignments = columns
        .each_ref()
        .map(|ActivityColumn(_, alignment, _)| *alignment);
    let details = std::iter::once(Vec::new()).chain(instances.iter().map(detail_lines));
    let mut text = String::new();
    for (row, details) in aligned_table(alignments, &rows).lines().zip(details) {
        text.extend([row, "\n"]);
        text.extend(details.iter().map(|line| format!("  {}\n", single_line(line))));
    }
    text
}

/// The oldest state comes first, because it is the most likely to be stuck.
fn detail_lines(instance: &InstanceActivity) -> Vec<String> {
    let mut states = Vec::from_iter(instance.states.iter().flatten());
    states.sort_by_key(|state| (Reverse(state.age_seconds), state.pid));
    let states = states.iter().map(|state| {
        format!(
            "{}: {}, {}",
            state.name,
            state.text,
            units::seconds(state.age_seconds)
        )
    });
    let last_exit = instance
        .last_exit
        .iter()
        .map(|cause| format!("last exit: {cause}"));
    let waits = instance
        .waits
        .iter()
        .map(|wait| format!("{} {wait}", instance.name()));
    last_exit.chain(waits).chain(states).collect()
}

/// Keeps untrusted text from adding rows to the table.
fn single_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_are_not_zero_and_states_cannot_add_rows() {
        let instances: Vec<InstanceActivity> = serde_json::from_str(
            r#"[{"service": "web", "status": "unknown"},
                {"service": "worker", "status": "ready", "cpu_percent": 0, "memory_bytes": 2048, "restarts": 0, "states": [
                    {"name": "sql", "text": "a\nb\u001b[2J", "age_seconds": 1}, {"name": "job", "text": "paying", "age_seconds": 41}]}]"#,
        )
        .unwrap();
        let expected = [
            "SERVICE   CPU  MEMORY  RESTARTS  STATUS",
            "web         ?       ?         ?  unknown",
            "worker   0.0%  2.0KiB         0  ready",
            "  job: paying, 41s",
            "  sql: a b [2J, 1s\n",
        ];
        assert_eq!(render(&LOCAL_COLUMNS, &instances), expected.join("\n"));
    }
}
