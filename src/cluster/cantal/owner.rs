//! Derives the application, service and instance to which a time series belongs. This is the only module that
//! parses the names that lithos gives to cgroups and metrics.
//!
//! The derived labels are not part of a series key. Keys identify stored history and alerts, and a program may
//! publish its own labels with the same names.
//!
//! If a program publishes such a label, a condition matches either value, whereas grouping and Prometheus use the
//! program's value. In JSON results, `key` has the stored labels and `owner` has the derived ones. The instance of
//! a one-off command is `cmd.NAME.PID`. Jobs and commands have no release.

use serde_derive::{Deserialize, Serialize};

use super::key::TimeSeriesKey;

pub const RELEASE_LABEL: &str = "release";
const DERIVED_LABELS: [&str; 4] = ["application", "service", "instance", RELEASE_LABEL];

/// The derived labels of a series. `Text` is `&str` or `String`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeriesOwner<Text> {
    /// The lithos sandbox.
    pub application: Text,
    /// The entry of the processes file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<Text>,
    /// `SERVICE.NUMBER`, or `cmd.SERVICE.PID` for a one-off command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance: Option<Text>,
    /// The release depends on the time, so only `ReleaseHistory` sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Text>,
}

impl<'a> SeriesOwner<&'a str> {
    /// The cgroup takes precedence, so that a container cannot publish metrics for another application.
    pub fn of(key: &'a TimeSeriesKey) -> Option<Self> {
        Self::of_container(key).or_else(|| Self::of_host_metric(key))
    }

    /// Returns `None` unless the series comes from inside a container.
    pub fn of_container(key: &'a TimeSeriesKey) -> Option<Self> {
        Self::from_cgroup(key.get("cgroup")?)
    }

    /// Recognizes the metrics that lithos and verwalter publish about applications.
    fn of_host_metric(key: &'a TimeSeriesKey) -> Option<Self> {
        match key.get("group") {
            None => Self::of_status(key),
            Some("proxy") => Some(SeriesOwner {
                application: key.get("application")?,
                ..Self::default()
            }),
            Some(group) => Some(Self::from_service(
                group.strip_prefix("processes.")?.split_once('.')?,
            )),
        }
    }

    /// Returns `None` unless the series is an instance's status, which lithos publishes as `state=shop/web.0`.
    pub fn of_status(key: &'a TimeSeriesKey) -> Option<Self> {
        let (application, instance) = key.get("state")?.split_once('/')?;
        if Self::of_container(key).is_some() {
            return None;
        }
        Self::from_instance(application, instance)
    }

    /// Built-in alerts name their service as `service=APPLICATION/SERVICE`.
    pub fn of_alert(key: &'a TimeSeriesKey) -> Option<Self> {
        Self::of(key).or_else(|| key.get("service")?.split_once('/').map(Self::from_service))
    }

    /// Parses `lithos.shop:web.0`. Under systemd before 258, the name is `system.lithos.lithos.shop:web.0`.
    pub fn from_cgroup(name: &'a str) -> Option<Self> {
        let (path, instance) = name.rsplit_once(':')?;
        let application = match path.rsplit_once(".lithos.") {
            Some((_, application)) => application,
            None => path.strip_prefix("lithos.")?,
        };
        Self::from_instance(application, instance)
    }

    fn from_service((application, service): (&'a str, &'a str)) -> Self {
        SeriesOwner {
            application,
            service: Some(service),
            ..Self::default()
        }
    }

    fn from_instance(application: &'a str, instance: &'a str) -> Option<Self> {
        let (entry, number) = instance.rsplit_once('.')?;
        number.parse::<u32>().ok()?;
        let service = entry.strip_prefix("cmd.").unwrap_or(entry);
        Some(SeriesOwner {
            instance: Some(instance),
            ..Self::from_service((application, service))
        })
    }

    pub fn is_one_off_command(&self) -> bool {
        let entry = self.instance.and_then(|instance| instance.rsplit_once('.'));
        entry.is_some_and(|(entry, _)| Some(entry) != self.service)
    }

    /// Returns `APPLICATION/SERVICE`.
    pub fn qualified_service(&self) -> Option<String> {
        Some(format!("{}/{}", self.application, self.service?))
    }

    pub fn labels(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let values = [Some(self.application), self.service, self.instance, self.release];
        DERIVED_LABELS
            .into_iter()
            .zip(values)
            .filter_map(|(name, value)| Some((name, value?)))
    }

    pub fn get(self, label: &str) -> Option<&'a str> {
        self.labels()
            .find(|(name, _)| *name == label)
            .map(|(_, value)| value)
    }

    pub fn into_owned(self) -> SeriesOwner<String> {
        SeriesOwner {
            application: self.application.into(),
            service: self.service.map(String::from),
            instance: self.instance.map(String::from),
            release: self.release.map(String::from),
        }
    }
}

/// Returns the value of `label` in the key, followed by its derived value. Either may be missing.
pub fn label_values<'a>(
    key: &'a TimeSeriesKey,
    release: Option<&'a str>,
    label: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let derived = match label {
        RELEASE_LABEL => release,
        _ if DERIVED_LABELS.contains(&label) => SeriesOwner::of(key).and_then(|owner| owner.get(label)),
        _ => None,
    };
    key.get(label).into_iter().chain(derived)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_the_owner_from_the_names_of_lithos_and_verwalter() {
        for (labels, expected) in [
            ("cgroup=lithos.shop:web.0", "shop web web.0"),
            ("cgroup=system.lithos.lithos.shop:web.12", "shop web web.12"),
            ("cgroup=system.lithos.lithos.lithos:a.b.1", "lithos a.b a.b.1"),
            ("cgroup=lithos.shop:cmd.dump.4711", "shop dump cmd.dump.4711"),
            (
                "cgroup=system.lithos.supervisor state=shop/web.1",
                "shop web web.1",
            ),
            ("cgroup=system.lithos group=processes.shop.web", "shop web"),
            ("cgroup=system.verwalter group=proxy application=shop", "shop"),
            (
                "cgroup=lithos.blog:web.0 group=proxy application=shop",
                "blog web web.0",
            ),
            ("cgroup=lithos.blog:web.0 state=shop/db.0", "blog web web.0"),
            ("cgroup=system.dbus-:1.2", ""),
            ("cgroup=monolithos.shop:web.0", ""),
            ("state=sql/read.rows", ""),
        ] {
            let key = TimeSeriesKey::new(&Vec::from_iter(
                labels.split(' ').filter_map(|pair| pair.split_once('=')),
            ));
            let derived = SeriesOwner::of(&key).into_iter().flat_map(SeriesOwner::labels);
            assert_eq!(
                Vec::from_iter(derived.map(|(_, value)| value)).join(" "),
                expected,
                "{labels}"
            );
        }
    }
}
