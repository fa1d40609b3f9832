//! Formats the status of services as lines of text. This module does no I/O.

use std::time::Instant;

use common::cli::columns::table;

use crate::supervision::group::ServiceStatusSnapshot;

/// Returns a heading with the service group's name, followed by one line per service with its name, state,
/// start time and restart count.
///
/// `format_time` formats an instant as a time of day. The names come from the configuration, so control
/// characters are replaced with `?`.
pub fn lines(
    title: &str,
    children: &[ServiceStatusSnapshot<'_>],
    format_time: &dyn Fn(Instant) -> String,
) -> Vec<String> {
    let row = |c: &ServiceStatusSnapshot<'_>| {
        let since = c.since.map(|since| format!("since {}", format_time(since)));
        let restarts = (c.restarts > 0).then(|| format!("restarts {}", c.restarts));
        let details: Vec<String> = since.into_iter().chain(restarts).collect();
        [
            format!(" {}", sanitize(c.name)),
            sanitize(&c.state.to_string()),
            details.join("  "),
        ]
    };
    let rows: Vec<_> = children.iter().map(row).collect();
    let heading = sanitize(&format!("-- {title} (Ctrl-C stops all services) --"));
    std::iter::once(heading)
        .chain(table(&rows).lines().map(String::from))
        .collect()
}

fn sanitize(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn child<'a>(
        name: &'a str,
        state: &str,
        since: Option<Instant>,
        restarts: u32,
    ) -> ServiceStatusSnapshot<'a> {
        ServiceStatusSnapshot {
            name,
            state: crate::supervision::group::ServiceState::Described(state.into()),
            since,
            restarts,
            ..ServiceStatusSnapshot::default()
        }
    }

    #[test]
    fn aligns_columns_and_omits_empty_ones() {
        let now = Instant::now();
        let children = [
            child("web", "ready", Some(now), 12),
            child("worker", "waiting for web", None, 0),
            child("db", "running", Some(now), 0),
        ];
        let shown = lines("run", &children, &|_| "14:03:12".into());
        assert_eq!(
            shown,
            [
                "-- run (Ctrl-C stops all services) --",
                " web     ready            since 14:03:12  restarts 12",
                " worker  waiting for web",
                " db      running          since 14:03:12",
            ]
        );
    }

    #[test]
    fn replaces_control_characters_in_names() {
        let shown = lines("a\x1b[2J", &[child("b\nc\x07", "running", None, 0)], &|_| {
            String::new()
        });
        assert_eq!(
            shown,
            ["-- a?[2J (Ctrl-C stops all services) --", " b?c?  running"]
        );
    }
}
