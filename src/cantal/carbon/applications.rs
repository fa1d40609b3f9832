//! Names the carbon series of applications and their services. A name contains no PID, instance or release, so
//! the series of all instances are summed, and a release adds no name.

use super::path::{sanitize_component, sanitize_path};
use crate::history::{SeriesOwner, TimeSeriesKey};

const CPU_MICROSECONDS_PER_PERCENT: f64 = 10_000.0;

/// Returns the carbon name to which a series contributes, and the divisor that converts its unit.
pub fn application_series(key: &TimeSeriesKey) -> Option<(String, f64)> {
    let owner = SeriesOwner::of(key)?;
    let metric = key.get("metric")?;
    let published = ["state", "group"]
        .into_iter()
        .find_map(|kind| Some((kind, key.get(kind)?)));
    let mut divisor = 1.0;
    let suffix = match (SeriesOwner::of_container(key), published) {
        (Some(_), Some((kind, name))) => format!(
            "{kind}s.{}.{}",
            sanitize_path(name),
            labeled_metric(metric, key, &[kind])
        ),
        (Some(_), None) if key.get("pid").is_some() => return None,
        (Some(_), None) => match metric {
            "cgroup.cpu.usage" => {
                divisor = CPU_MICROSECONDS_PER_PERCENT;
                "cpu_percent".into()
            }
            "cgroup.memory.working_set" => "memory_bytes".into(),
            _ => return None,
        },
        (None, _) if owner.service.is_none() => labeled_metric(metric, key, &["group", "application"]),
        (None, _) => match metric {
            "running" => "instances".into(),
            "restarts" => "restarts".into(),
            "ooms" => "oom_kills".into(),
            _ => return None,
        },
    };
    let application = sanitize_component(owner.application);
    let service = sanitize_component(owner.service.unwrap_or("proxy"));
    Some((format!("apps.{application}.{service}.{suffix}"), divisor))
}

/// Returns `METRIC.LABEL.VALUE…`, without the labels of the process and those that the path already contains.
fn labeled_metric(metric: &str, key: &TimeSeriesKey, used_labels: &[&str]) -> String {
    let mut path = sanitize_path(metric);
    for (label, value) in key.pairs() {
        if !matches!(label, "metric" | "pid" | "cgroup" | "appname") && !used_labels.contains(&label) {
            path += &format!(".{}.{}", sanitize_component(label), sanitize_component(value));
        }
    }
    path
}
