//! Reads the [`ServiceSpec`] of a Compose service. The other modules of the model add a method for each group of keys.

use std::time::Duration;

use common::config::{duration, number};
use common::service::{
    CommandScriptOrArgv, CommonCommandOptions, ImageEntrypointOptions, MAX_PERIOD, RootfsWriteMode,
    ServiceChecks, ServiceDependencies, ServiceRestartPolicy, ServiceSpec, StopSettings,
};

use super::build::missing_base;
use super::differences::ServiceDifferences;
use super::host_ports::HostPorts;
use super::{ComposeService, ModelSource, keys, watch};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue, string_list};
use crate::{Checked, ConfigImportWarning, words};

pub(super) struct SpecReader<'a> {
    pub source: &'a ModelSource<'a>,
    /// All services of the project, in the order of the Compose file.
    pub services: &'a [ComposeService],
    pub service: &'a ComposeService,
    /// The mapping of `service`.
    pub item: &'a ComposeYamlNode,
    pub host_ports: &'a mut HostPorts,
    /// Whether the project's networks keep any two services apart.
    pub has_separated_services: bool,
    pub differences: ServiceDifferences,
}

impl SpecReader<'_> {
    /// The `container` of the result is the service's name. The project replaces it if services share an image.
    pub fn read(mut self) -> (ServiceSpec, ServiceDifferences) {
        let item = self.item;
        let service = self.service;
        let environment = &service.environment;
        let variables = environment.variables.iter();
        let environ = variables.filter_map(|variable| Some((variable.name.clone(), variable.value.clone()?)));
        let is_job = self.is_job() || service.triggers.is_some() || service.pre_start_of().is_some();
        let watch_rules = item.get("develop").map(|develop| develop.get_list("watch"));
        let spec = ServiceSpec {
            container: service.name.clone(),
            run: self.image_command(),
            work_dir: item.get_text("working_dir").map(Into::into),
            environ: environ.collect(),
            unset_environ: environment.unset_names().cloned().collect(),
            network: self.network(),
            volumes: self.volumes(),
            write_mode: RootfsWriteMode::transient_hard_link_copy,
            privileges: self.privileges(),
            production: self.production_settings(),
            dependencies: self.dependencies(),
            checks: ServiceChecks {
                healthcheck: item
                    .get("healthcheck")
                    .map(|check| Box::new(self.healthcheck(check))),
                ready: None,
                health: None,
            },
            job: is_job,
            restart: match restart_policy(item) {
                // A job would never complete if it were always restarted.
                Some(ServiceRestartPolicy::always) if is_job => ServiceRestartPolicy::on_failure,
                policy => policy.unwrap_or_default(),
            },
            max_restarts: self.max_restarts(),
            stop: StopSettings {
                stop_signal: item.get_string("stop_signal"),
                stop_timeout: self.duration(item, "stop_grace_period"),
            },
            tty: item.has_flag("tty"),
            stdin_open: item.has_flag("stdin_open"),
            watch: watch_rules
                .into_iter()
                .flatten()
                .filter_map(|rule| self.differences.in_development(watch::read_rule(rule)))
                .collect(),
            post_start: self.hooks("post_start"),
            pre_stop: self.hooks("pre_stop"),
            pre_start_of: service.pre_start_of().map(String::from),
            // The image and `user` determine the IDs.
            user_id: 0,
            group_id: 0,
            supplementary_gids: Vec::new(),
            external_user_id: None,
            // `ComposeDefinitions::into_config` sets this field, which `vagga import` cannot print.
            image_source: Vec::new(),
            // Compose has no such keys.
            accepts_arguments: None,
            pid1mode: Default::default(),
            common: CommonCommandOptions::default(),
        };
        let unresolved_base = item.get("extends").map(missing_base);
        for problem in environment.unread_files.iter().cloned().chain(unresolved_base) {
            self.differences.input::<()>(Err(problem));
        }
        for build in service.build.iter().filter(|build| build.is_used) {
            self.differences
                .dropped_inputs
                .extend_from_slice(&build.dropped_inputs);
        }
        self.check_jobs();
        self.check_shared_names();
        keys::find_unsupported(self.source, item, &mut self.differences);
        (spec, self.differences)
    }

    /// Adds a difference in development.
    pub fn note(&mut self, warning: ConfigImportWarning) {
        self.differences.development.push(warning);
    }

    /// Reads the duration `key` of the mapping `owner`, in whole milliseconds.
    pub fn duration(&mut self, owner: &ComposeYamlNode, key: &str) -> Option<Duration> {
        let value = owner.get(key)?;
        let parsed = value.text().and_then(duration::parse_compose);
        let invalid = || value.warning(format!("{key} was ignored; write a duration such as 30s"));
        let duration = self.differences.input(parsed.ok_or_else(invalid))?;
        Some(Duration::from_millis(sys::time::millis(duration.min(MAX_PERIOD))))
    }

    /// Parses `text`, which is the number in the `value` of `key`.
    pub fn count(&mut self, key: &str, value: &ComposeYamlNode, text: &str) -> Option<u32> {
        let count = number::parse(text).ok().and_then(|count| count.try_into().ok());
        let invalid = || value.warning(format!("{key}: invalid number {text:?}; write a count such as 3"));
        self.differences.require(count.ok_or_else(invalid))
    }

    /// Returns the image's own program, unless the service overrides it.
    fn image_command(&mut self) -> CommandScriptOrArgv {
        let entrypoint = read_arguments(self.item, "entrypoint");
        // Docker runs the image's command in place of an empty one.
        let command = read_arguments(self.item, "command")
            .filter(|command| entrypoint.is_some() || !command.as_ref().is_ok_and(Vec::is_empty));
        CommandScriptOrArgv::Image(ImageEntrypointOptions {
            entrypoint: entrypoint.and_then(|words| self.differences.input(words)),
            command: command.and_then(|words| self.differences.input(words)),
            user: self
                .item
                .get_string("user")
                .filter(|user| !["", ":"].contains(&user.as_str())),
            group_add: string_list(self.item.get("group_add")),
            hide_project: true,
            map_user: true,
        })
    }

    fn max_restarts(&mut self) -> Option<u32> {
        let item = self.item;
        let count = match item.get_nested("deploy.restart_policy") {
            Some(policy) => self.count(
                "max_attempts",
                policy.get("max_attempts")?,
                policy.get_text("max_attempts")?,
            ),
            None => self.count(
                "restart",
                item.get("restart")?,
                item.get_text("restart")?.strip_prefix("on-failure:")?,
            ),
        };
        // Zero means unlimited.
        count.filter(|count| *count > 0)
    }

    /// Returns whether another service waits for this one to exit successfully.
    fn is_job(&self) -> bool {
        let mut dependencies = self.services.iter().flat_map(|other| &other.dependencies);
        dependencies.any(|dependency| {
            dependency.service == self.service.name
                && dependency.condition == "service_completed_successfully"
        })
    }

    /// Returns the dependencies that are active whenever the service is, and warns about the other required ones.
    fn dependencies(&mut self) -> ServiceDependencies {
        let service = self.service;
        let mut kept = ServiceDependencies::default();
        for dependency in &service.dependencies {
            let name = &dependency.service;
            let Some(other) = self.services.iter().find(|other| other.name == *name) else {
                continue;
            };
            if !service.activates(other) {
                if dependency.is_required {
                    let text = format!(
                        "depends_on: {} needs {name}, whose profile is not active; check their `profiles`",
                        service.name
                    );
                    self.note(ConfigImportWarning::new(service.dependencies_location(), text));
                }
                continue;
            }
            if other.skip_reason().is_some() || other.replicas == Some(0) {
                continue;
            }
            match dependency.condition.as_str() {
                "service_started" => kept.after_start.push(name.clone()),
                _ => {
                    kept.after.push(name.clone());
                    kept.start_despite
                        .extend((!dependency.is_required).then(|| name.clone()));
                }
            }
            if dependency.restarts {
                kept.restart_with.push(name.clone());
            }
        }
        kept.after.extend(self.earlier_steps());
        kept
    }
}

/// Returns the policy that `deploy.restart_policy`, or else `restart`, of the service `item` states.
pub(super) fn restart_policy(item: &ComposeYamlNode) -> Option<ServiceRestartPolicy> {
    let policy = item.get_nested("deploy.restart_policy");
    let condition = policy.map(|policy| policy.get_text("condition").unwrap_or("any"));
    match condition.or(item.get_text("restart"))?.split(':').next()? {
        "always" | "unless-stopped" | "any" => Some(ServiceRestartPolicy::always),
        "on-failure" => Some(ServiceRestartPolicy::on_failure),
        "no" | "none" => Some(ServiceRestartPolicy::never),
        _ => None,
    }
}

/// Reads a command line, which is a list or a string that Compose splits into words.
pub(crate) fn read_arguments(item: &ComposeYamlNode, key: &str) -> Option<Checked<Vec<String>>> {
    let value = item.get(key)?;
    match &value.value {
        ComposeYamlValue::Null => None,
        ComposeYamlValue::Text(text) => {
            Some(words::split(text).map_err(|reason| value.warning(format!("{key}: {reason}"))))
        }
        _ => Some(Ok(string_list(Some(value)))),
    }
}
