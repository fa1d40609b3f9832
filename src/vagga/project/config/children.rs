//! Validates the keys that relate the services of a `!Supervise` group to each other, such as `after` and
//! `ready`. The checks do no I/O or name resolution.

use common::daemon::http_check::HttpCheckTarget;
use common::lithos_config::rlimits::RESOURCES;
use common::probe::ServicePort;
use common::service::{
    CommandScriptOrArgv, Pid1Mode, ServiceReadinessCheck, ServiceRestartPolicy, ServiceSpec,
};
use sys::process::signal_by_name;

use super::command::ServiceGroupConfig;
use super::references::find_cycle;

/// A configuration error that prevents a service group from running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceConfigError {
    /// Name of the service that has the error.
    pub service: String,
    /// Configuration key that has the error, such as `after`.
    pub key: &'static str,
    pub message: String,
}

/// Returns all configuration errors in the services of `group`.
pub fn validate_services(group: &ServiceGroupConfig) -> Vec<ServiceConfigError> {
    let mut errors = Vec::new();
    for (name, child) in &group.children {
        let mut add_error = |key, text| {
            errors.push(ServiceConfigError {
                service: name.clone(),
                key,
                message: text,
            })
        };
        let info = child.info();
        for (key, dependencies) in [
            ("after", &info.dependencies.after),
            ("after-start", &info.dependencies.after_start),
            ("start-despite", &info.dependencies.start_despite),
        ] {
            for dependency in dependencies.iter().filter(|o| !group.children.contains_key(*o)) {
                add_error(
                    key,
                    format!("{dependency:?} is not a service of this group; use a name from its `children`"),
                );
            }
        }
        for other in &info.dependencies.restart_with {
            if !info.dependencies.all().any(|dependency| dependency == other) {
                add_error(
                    "restart-with",
                    format!("{other:?} is not a dependency; add it to `after` or `after-start`"),
                );
            }
        }
        for (key, is_set) in [
            ("healthcheck", info.checks.healthcheck.is_some()),
            ("stop-signal", info.stop.stop_signal.is_some()),
            ("stop-timeout", info.stop.stop_timeout.is_some()),
            ("watch", !info.watch.is_empty()),
            ("post-start", !info.post_start.is_empty()),
            ("pre-stop", !info.pre_stop.is_empty()),
            ("restart-with", !info.dependencies.restart_with.is_empty()),
        ] {
            if is_set && !group.keeps_running() {
                add_error(key, format!("`{key}` requires `mode: keep-running` on the group"));
            }
        }
        for name in info
            .privileges
            .ulimits
            .keys()
            .filter(|name| RESOURCES.iter().all(|(known, _)| known != name))
        {
            add_error(
                "ulimits",
                format!("{name:?} is not a resource; use a name such as nofile"),
            );
        }
        if let Some(text) = validate_healthcheck(info) {
            add_error("healthcheck", text.into());
        }
        if let Some(name) = info
            .stop
            .stop_signal
            .as_ref()
            .filter(|name| signal_by_name(name).is_none())
        {
            add_error(
                "stop-signal",
                format!("{name:?} is not a signal; use a name such as SIGINT"),
            );
        }
        if let Some(text) = info.checks.ready.as_deref().and_then(validate_readiness_check) {
            add_error("ready", text);
        }
        if let Some(text) = validate_liveness_check(info) {
            add_error("health", text);
        }
        if info.job && info.checks.ready.is_some() {
            let text = "`ready` cannot be combined with `job`, because a job is ready only when it exits with \
                 code 0; remove one of them";
            add_error("ready", text.into());
        }
        if info.job && info.restart == ServiceRestartPolicy::always {
            let text =
                "a `job` with `always` would never finish; use `on-failure` to retry it until it succeeds";
            add_error("restart", text.into());
        }
    }
    let graph = group.children.iter().map(|(name, child)| {
        let dependencies = child.info().dependencies.all();
        (name.as_str(), dependencies.map(String::as_str).collect())
    });
    if let Some(cycle) = find_cycle(&graph.collect()) {
        let text = format!("services have a circular dependency: {}", cycle.join(" -> "));
        errors.push(ServiceConfigError {
            service: cycle.first().map(ToString::to_string).unwrap_or_default(),
            key: "after",
            message: text,
        });
    }
    errors
}

fn validate_readiness_check(ready: &ServiceReadinessCheck) -> Option<String> {
    let is_set = [
        ready.tcp.is_some(),
        ready.http.is_some(),
        ready.file.is_some(),
        ready.command.is_some(),
    ];
    if is_set.iter().filter(|g| **g).count() != 1 {
        return Some("set exactly one of `tcp`, `http`, `file` and `command`".into());
    }
    validate_check_target(ready.tcp.as_deref(), ready.http.as_deref())
}

fn validate_liveness_check(info: &ServiceSpec) -> Option<String> {
    let health = info.checks.health.as_ref()?;
    let is_set = [
        health.tcp.is_some(),
        health.http.is_some(),
        health.command.is_some(),
    ];
    if is_set.iter().filter(|is_set| **is_set).count() != 1 {
        return Some("set exactly one of `tcp`, `http` and `command`".into());
    }
    if info.job || info.pid1mode == Pid1Mode::exec {
        return Some("`health` cannot be combined with `job` or `pid1mode: exec`; remove one of them".into());
    }
    validate_check_target(health.tcp.as_deref(), health.http.as_deref())
}

fn validate_healthcheck(info: &ServiceSpec) -> Option<&'static str> {
    let check = info.checks.healthcheck.as_ref().filter(|check| !check.disable)?;
    if info.checks.ready.is_some() || info.checks.health.is_some() {
        return Some("`healthcheck` cannot be combined with `ready` or `health`; remove one of them");
    }
    let has_command = check.command.is_some() || matches!(info.run, CommandScriptOrArgv::Image(_));
    (!has_command).then_some("set `command`; only `run: !Image` uses the health check of the image")
}

fn validate_check_target(tcp: Option<&str>, http: Option<&str>) -> Option<String> {
    if let Some(Err(reason)) = http.map(str::parse::<HttpCheckTarget>) {
        return Some(format!("`http`: {reason}"));
    }
    let tcp = tcp?;
    ServicePort::parse(tcp)
        .is_none()
        .then(|| format!("`tcp` must be a port or an address such as 127.0.0.1:80, not {tcp:?}"))
}

#[cfg(test)]
mod tests {
    use common::config::load_text;

    use super::*;
    use crate::config::schema::CONFIG;
    use crate::config::{ProjectCommandConfig, ProjectConfig};

    fn error_messages(children: &str) -> Vec<String> {
        let text = format!("commands: {{g: !Supervise {{children: {{{children}}}}}}}");
        let config: ProjectConfig = load_text("t", &text, &CONFIG).unwrap();
        let Some(ProjectCommandConfig::Supervise(group)) = config.commands.get("g") else {
            panic!()
        };
        let show = |f: ServiceConfigError| format!("{}.{}: {}", f.service, f.key, f.message);
        validate_services(group).into_iter().map(show).collect()
    }

    fn child(name: &str, keys: &str) -> String {
        format!("{name}: !Command {{container: c, run: x, {keys}}}, ")
    }

    #[test]
    fn accepts_valid_group() {
        let text = child("a", "ready: {tcp: 80}")
            + &child("b", "ready: {file: /run/x, timeout: 5s}, after: [a]")
            + &child("c", "after: [a, b], restart: on-failure")
            + &child("d", "ready: {command: [x], interval: 1500ms, timeout: 30}")
            + &child("e", "job: true, restart: on-failure")
            + &child("f", "after: [e]");
        assert_eq!(error_messages(&text), [""; 0]);
    }

    #[test]
    fn reports_service_and_key_of_each_error() {
        let text = child("a", "ready: {}")
            + &child("b", "ready: {tcp: 1, file: /x}")
            + &child("c", "ready: {tcp: \"localhost:80\"}")
            + &child("d", "after: [nobody]")
            + &child("e", "job: true, ready: {tcp: 1}")
            + &child("f", "job: true, restart: always");
        let all = error_messages(&text);
        assert_eq!(all.len(), 6, "{all:?}");
        assert!(all[4].starts_with("e.ready: `ready` cannot be combined with `job`"));
        assert!(all[5].starts_with("f.restart: a `job` with `always`"));
        assert!(all[0].starts_with("a.ready: set exactly one"));
        assert!(all[2].contains("\"localhost:80\""));
        assert!(all[3].contains("d.after: \"nobody\" is not a service"));
    }

    #[test]
    fn validates_the_keys_of_keep_running_groups() {
        for (keys, expected) in [
            (
                "after-start: [nobody]",
                "a.after-start: \"nobody\" is not a service",
            ),
            ("after-start: [a]", "a -> a"),
            ("stop-timeout: 1s", "requires `mode: keep-running`"),
            ("stop-signal: SIGNONE", "is not a signal"),
            ("healthcheck: {interval: 1s}", "set `command`"),
            ("healthcheck: {command: x}, ready: {tcp: 1}", "cannot be combined"),
        ] {
            let all = error_messages(&child("a", keys));
            assert!(all.iter().any(|text| text.contains(expected)), "{all:?}");
        }
    }

    #[test]
    fn reports_dependency_cycles() {
        let text = child("a", "after: [b]") + &child("b", "after: [c]") + &child("c", "after: [b]");
        assert_eq!(
            error_messages(&text),
            ["b.after: services have a circular dependency: b -> c -> b"]
        );
        assert!(error_messages(&child("a", "after: [a]"))[0].ends_with("a -> a"));
    }
}
