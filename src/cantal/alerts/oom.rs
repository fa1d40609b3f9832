//! Finds the services in which the kernel's OOM killer has ended a process.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::ClockReading;
use common::metrics::instance::{self, InstanceExitCause};
use sys::time::MonotonicTime;

use crate::history::{MetricHistory, SeriesOwner};

/// The kernel's counter rises before lithos reports the exit, and most scans skip the counters of the cgroups.
const ATTRIBUTION_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of scans in which a cgroup's counter may have risen.
const RECENT_SCANS: usize = 16;
const RECENT_EXIT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct OomKillTracker {
    /// The kernel's counter at the previous scan.
    total: Option<u64>,
    /// The kills that have not been reported yet, and the time of the first one.
    pending: Option<(u64, MonotonicTime)>,
    /// Whether a copy has lost a process since the first pending kill.
    has_copy_victim: bool,
}

impl OomKillTracker {
    /// Returns the number of new kills and their description, once their service is known or cannot be found.
    /// Ignores kills that affect only the services whose names start with one of `copy_prefixes`.
    pub(super) fn poll(
        &mut self,
        history: &MetricHistory,
        copy_prefixes: &[String],
        now: ClockReading,
    ) -> Option<(u64, String)> {
        let total = history.latest("vmstat.oom_kill")?;
        let new_kills = total.saturating_sub(self.total.replace(total)?);
        if new_kills > 0 {
            self.pending.get_or_insert((0, now.monotonic)).0 += new_kills;
        }
        let (count, since) = self.pending?;
        let mut names = exited_services(history, now);
        names.extend(cgroups_with_kills(history));
        let is_copy = |name: &String| copy_prefixes.iter().any(|prefix| name.starts_with(prefix));
        self.has_copy_victim |= names.iter().any(is_copy);
        names.retain(|name| !is_copy(name));
        let victim = match Vec::from_iter(names).join(", ") {
            names if !names.is_empty() => format!(" of {names}"),
            _ if now.monotonic < since + ATTRIBUTION_TIMEOUT => return None,
            _ => String::new(),
        };
        self.pending = None;
        if std::mem::take(&mut self.has_copy_victim) && victim.is_empty() {
            return None;
        }
        Some((
            count,
            format!(
                "the kernel killed a process{victim} because the host or its cgroup ran out of memory (OOM); see dmesg"
            ),
        ))
    }
}

/// The cgroup of a container that has exited is gone, but lithos reports the cause.
fn exited_services(history: &MetricHistory, now: ClockReading) -> BTreeSet<String> {
    let recent = history
        .states()
        .filter(|(_, state)| now.wall.duration_since(state.since) < RECENT_EXIT);
    recent
        .filter_map(|(key, state)| {
            instance::parse(&state.text)?
                .cause
                .filter(|cause| *cause == InstanceExitCause::Memory)?;
            SeriesOwner::of_status(&key)?.qualified_service()
        })
        .collect()
}

/// Only a kill causes this pass over all series.
fn cgroups_with_kills(history: &MetricHistory) -> BTreeSet<String> {
    let counters = history
        .series()
        .filter(|series| series.key().get("metric") == Some("cgroup.memory.killed"));
    counters
        .filter_map(|series| {
            let mut samples = series.samples(RECENT_SCANS).into_iter().flatten();
            (samples.next()? > samples.last()?).then_some(service_name(series.key().get("cgroup")?))
        })
        .collect()
}

/// Turns the cgroup `lithos.shop:web.0` into `shop/web`. Other cgroups, such as `system.caddy`, keep their names.
fn service_name(cgroup: &str) -> String {
    let service = SeriesOwner::from_cgroup(cgroup).and_then(|owner| owner.qualified_service());
    service.unwrap_or_else(|| cgroup.into())
}
