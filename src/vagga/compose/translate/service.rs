//! Translates one Compose service into a service of the generated `!Supervise` command.

use std::time::Duration;

use vagga_base::yaml::{GeneratedYamlMappingEntry as Entry, GeneratedYamlValue as Value};

use super::containers::ContainerSet;
use super::network::{self, HostPorts};
use super::{accept, flag, non_empty, present_keys, volumes};
use crate::model::build::missing_base;
use crate::model::healthcheck::{ComposeHealthcheck, HealthcheckTest};
use crate::model::watch::{WatchAction, WatchRule};
use crate::model::{ComposeService, Dependency};
use crate::{Checked, ComposeProject, ConfigImportWarning};

/// The longest duration that the keys of a service accept.
const MAX_DURATION: Duration = Duration::from_secs(86_400);

pub struct TranslatedService {
    name: String,
    /// The profiles of the service if none of them is active, and otherwise nothing.
    pub profiles: Vec<String>,
    /// Warnings about Compose settings that have no vagga equivalent.
    pub notes: Vec<ConfigImportWarning>,
    keys: Vec<Entry>,
}

impl TranslatedService {
    /// Returns the service as an entry of `children`.
    pub fn to_entry(&self) -> Entry {
        let mut entry = Entry::new(
            &self.name,
            Value::tagged("Command", Value::Map(self.keys.clone())),
        );
        entry.comments = self.notes.iter().map(ConfigImportWarning::to_line).collect();
        entry
    }
}

/// Holds the containers and host ports that the services of a project share.
pub struct ServiceTranslator<'a> {
    project: &'a ComposeProject,
    pub host_ports: HostPorts,
    containers: ContainerSet<'a>,
}

impl<'a> ServiceTranslator<'a> {
    pub fn new(project: &'a ComposeProject) -> Self {
        ServiceTranslator {
            project,
            host_ports: HostPorts::new(project),
            containers: ContainerSet::new(project),
        }
    }

    pub fn into_containers(self) -> Vec<Entry> {
        self.containers.into_entries()
    }

    pub fn translate(&mut self, service: &ComposeService) -> Checked<TranslatedService> {
        if let Some(reason) = service.skip_reason() {
            return Err(reason);
        }
        let mut notes = Vec::new();
        let files = volumes::place_files(service, &mut notes);
        let environ_file = service.environment.referenced_file.as_deref();
        let container = self
            .containers
            .add(&service.name, service, environ_file, files.steps, &mut notes)?;
        let variables = service.environment.variables.iter();
        let environ = variables.filter_map(|variable| Some((variable.name.clone(), variable.value.clone()?)));
        let mut keys = present_keys([
            ("container", Some(Value::text(container))),
            ("run", Some(image_command(service, &mut notes))),
            // `read_only` does not apply, because the volumes that an image declares must always be writable.
            ("write-mode", Some(Value::text("transient-hard-link-copy"))),
            ("work-dir", service.working_dir.as_ref().map(Value::text)),
            (
                "network",
                network::translate(self.project, service, &mut self.host_ports, &mut notes),
            ),
            ("environ", non_empty(Value::pairs(environ))),
            (
                "volumes",
                non_empty(volumes::translate(
                    self.project,
                    service,
                    files.volumes,
                    &mut notes,
                )),
            ),
        ]);
        let privileges = &service.privileges;
        keys.extend(present_keys([
            ("capabilities", privileges.capabilities.as_ref().map(Value::texts)),
            ("sysctls", non_empty(Value::pairs(privileges.sysctls.clone()))),
            ("no-new-privileges", flag(privileges.forbids_new_privileges)),
        ]));
        let unresolved_base = service.definition.get("extends").map(missing_base);
        let dropped = privileges
            .invalid_values
            .iter()
            .chain(&service.environment.unread_files);
        notes.extend(
            dropped
                .chain(&unresolved_base)
                .map(ConfigImportWarning::for_dropped_value),
        );
        if !self.project.host.is_deployment {
            keys.extend(development_keys(service, &mut notes));
        }
        keys.extend(self.lifecycle_keys(service, &mut notes));
        notes.extend_from_slice(&service.unsupported.development_notes);
        Ok(TranslatedService {
            name: service.name.clone(),
            profiles: service.inactive_profiles().to_vec(),
            notes,
            keys,
        })
    }

    /// Returns the keys for start order, health, restart policy, stopping and the terminal.
    fn lifecycle_keys(&self, service: &ComposeService, notes: &mut Vec<ConfigImportWarning>) -> Vec<Entry> {
        let dependencies = self.dependencies(service, notes);
        let names = |is_selected: fn(&Dependency) -> bool| {
            let selected = dependencies.iter().filter(|dependency| is_selected(dependency));
            non_empty(Value::texts(selected.map(|dependency| &dependency.service)))
        };
        let is_job = self.is_job(service);
        let healthcheck = service
            .healthcheck
            .as_ref()
            .map(|check| healthcheck(check, notes));
        let stop_timeout = duration(&service.stop_grace_period, notes);
        let watch_rules = service.watch.iter().filter_map(|rule| accept(rule, notes));
        present_keys([
            (
                "after",
                names(|dependency| dependency.condition != "service_started"),
            ),
            (
                "after-start",
                names(|dependency| dependency.condition == "service_started"),
            ),
            ("restart-with", names(|dependency| dependency.restarts)),
            ("job", flag(is_job)),
            ("healthcheck", healthcheck),
            ("restart", restart_policy(service, is_job).map(Value::text)),
            ("stop-signal", service.stop_signal.as_ref().map(Value::text)),
            ("stop-timeout", stop_timeout),
            ("tty", flag(service.has_tty)),
            ("stdin-open", flag(service.keeps_stdin_open)),
            (
                "watch",
                non_empty(Value::List(watch_rules.map(watch_rule).collect())),
            ),
        ])
    }

    /// Returns whether another service waits for `service` to exit successfully.
    fn is_job(&self, service: &ComposeService) -> bool {
        let mut dependencies = self
            .project
            .services
            .values()
            .flat_map(|other| &other.dependencies);
        dependencies.any(|dependency| {
            dependency.service == service.name && dependency.condition == "service_completed_successfully"
        })
    }

    /// Returns the dependencies of `service` that are active whenever it is, and warns about the other required ones.
    fn dependencies<'s>(
        &self,
        service: &'s ComposeService,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Vec<&'s Dependency> {
        let location = service
            .key_location("depends_on")
            .or(service.key_location("links"))
            .unwrap_or_default();
        let mut kept = Vec::new();
        for dependency in &service.dependencies {
            let name = &dependency.service;
            let mut warn = |text| notes.push(ConfigImportWarning::new(location, text));
            match self.project.services.get(name) {
                None => warn(format!(
                    "depends_on: service {name} is not defined, so the dependency was dropped; check the service name"
                )),
                Some(other) if !service.activates(other) && !dependency.is_required => {}
                Some(other) if !service.activates(other) => warn(format!(
                    "depends_on: {} needs {name}, whose profile is not active; check their `profiles`",
                    service.name
                )),
                Some(other) if other.skip_reason().is_some() || other.limits.replicas == Some(0) => {}
                Some(_) => kept.push(dependency),
            }
        }
        kept
    }
}

/// Returns the keys that a deployment takes from the model, or does not apply.
fn development_keys(service: &ComposeService, notes: &mut Vec<ConfigImportWarning>) -> Vec<Entry> {
    notes.extend(
        service
            .limits
            .invalid_ulimits
            .iter()
            .map(ConfigImportWarning::for_dropped_value),
    );
    let number = |value: &i64| Value::text(value.to_string());
    let ulimits = service.limits.ulimits.iter();
    let ulimits = ulimits
        .map(|(name, [soft, hard])| (name, Value::map([("soft", number(soft)), ("hard", number(hard))])));
    present_keys([
        (
            "unset-environ",
            non_empty(Value::texts(service.environment.unset_names())),
        ),
        ("ulimits", non_empty(Value::map(ulimits))),
        ("max-restarts", service.max_restarts.as_ref().map(Value::text)),
    ])
}

fn restart_policy(service: &ComposeService, is_job: bool) -> Option<&'static str> {
    match service.restart.as_ref()?.split(':').next()? {
        // A job would never complete if it were always restarted.
        "always" | "unless-stopped" | "any" if is_job => Some("on-failure"),
        "always" | "unless-stopped" | "any" => Some("always"),
        "on-failure" => Some("on-failure"),
        _ => None,
    }
}

/// Returns the value of `run`, which starts the image's own program unless the service overrides it.
fn image_command(service: &ComposeService, notes: &mut Vec<ConfigImportWarning>) -> Value {
    let mut arguments =
        |value: &Option<Checked<Vec<String>>>| accept(value.as_ref()?, notes).map(Value::texts);
    let user = service.user.as_deref().filter(|user| !["", ":"].contains(user));
    let keys = present_keys([
        ("entrypoint", arguments(&service.entrypoint)),
        // Docker runs the image's command in place of an empty one.
        (
            "command",
            match (&service.command, &service.entrypoint) {
                (Some(Ok(words)), None) if words.is_empty() => None,
                (command, _) => arguments(command),
            },
        ),
        ("user", user.map(Value::text)),
        ("hide-project", flag(true)),
        ("map-user", flag(true)),
    ]);
    Value::tagged("Image", Value::Map(keys))
}

fn healthcheck(check: &ComposeHealthcheck, notes: &mut Vec<ConfigImportWarning>) -> Value {
    if check.is_disabled {
        return Value::map([("disable", Value::boolean(true))]);
    }
    let test = check.test.as_ref().and_then(|test| accept(test, notes));
    let command = test.map(|test| match test {
        HealthcheckTest::Shell(script) => Value::text(script),
        HealthcheckTest::Command(argv) => Value::texts(argv),
    });
    Value::Map(present_keys([
        ("command", command),
        ("interval", duration(&check.interval, notes)),
        ("timeout", duration(&check.timeout, notes)),
        ("start-period", duration(&check.start_period, notes)),
        ("start-interval", duration(&check.start_interval, notes)),
        ("retries", check.retries.as_ref().map(Value::text)),
    ]))
}

fn duration(value: &Option<Checked<Duration>>, notes: &mut Vec<ConfigImportWarning>) -> Option<Value> {
    let duration = MAX_DURATION.min(*accept(value.as_ref()?, notes)?);
    Some(Value::text(match duration.subsec_millis() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    }))
}

fn watch_rule(rule: &WatchRule) -> Value {
    let exec = match &rule.action {
        Some(WatchAction::Exec(argv)) => Some(Value::texts(argv)),
        _ => None,
    };
    Value::Map(present_keys([
        ("path", Some(Value::text(&rule.path))),
        ("target", rule.target.as_ref().map(Value::text)),
        ("rebuild", flag(matches!(rule.action, Some(WatchAction::Rebuild)))),
        ("restart", flag(matches!(rule.action, Some(WatchAction::Restart)))),
        ("exec", exec),
        ("ignore", rule.ignore.as_ref().map(Value::texts)),
        ("include", rule.include.as_ref().map(Value::texts)),
        ("initial-sync", flag(rule.syncs_at_start)),
    ]))
}
