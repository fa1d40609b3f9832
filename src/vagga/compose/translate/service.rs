//! Translates one Compose service into a vagga container and a service in the generated `!Supervise` command.

use std::collections::BTreeSet;

use sys::path::ConfinedRootDir;
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

use super::containers::ComposeContainerSet;
use super::{ports, secrets, volumes};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::model::{environment, healthcheck, keys};
use crate::variables::InterpolationScope;
use crate::{words, ConfigImportWarning};

/// A Compose service after translation to vagga configuration.
#[derive(Debug)]
pub struct TranslatedComposeService {
    pub name: String,
    /// Compose profiles that enable the service. If empty, the service always runs.
    pub profiles: Vec<String>,
    /// Warnings about Compose settings that have no vagga equivalent.
    pub notes: Vec<ConfigImportWarning>,
    /// Whether the service is omitted because it cannot be translated.
    pub is_skipped: bool,
    keys: Vec<GeneratedYamlMappingEntry>,
}

impl TranslatedComposeService {
    /// Removes the services named in `skipped` from this service's dependencies.
    pub fn remove_dependencies(&mut self, skipped: &[String]) {
        let lists_services = |key: &str| ["after", "after-start", "restart-with"].contains(&key);
        for entry in self.keys.iter_mut().filter(|entry| lists_services(&entry.key)) {
            if let GeneratedYamlValue::List(names) = &mut entry.value {
                names
                    .retain(|name| !matches!(name, GeneratedYamlValue::Text(name) if skipped.contains(name)));
            }
        }
        self.keys.retain(|entry| {
            !lists_services(&entry.key) || entry.value != GeneratedYamlValue::List(Vec::new())
        });
    }

    /// Returns the service as an entry for the `children` key, which lists the services of a `!Supervise`
    /// command.
    pub fn to_entry(&self) -> GeneratedYamlMappingEntry {
        let mut entry = GeneratedYamlMappingEntry::new(
            &self.name,
            GeneratedYamlValue::tagged("Command", GeneratedYamlValue::Map(self.keys.clone())),
        );
        entry.comments = self.notes.iter().map(ConfigImportWarning::to_line).collect();
        entry
    }
}

/// State shared by the translation of all services in a Compose file.
pub struct ComposeServiceTranslator<'a> {
    /// The project's root directory.
    pub project: &'a ConfinedRootDir,
    /// The complete Compose file.
    pub document: &'a ComposeYamlNode,
    /// Profiles enabled by `COMPOSE_PROFILES`.
    pub active_profiles: Vec<String>,
    /// Variables from the shell and the `.env` file.
    pub variables: &'a InterpolationScope<'a>,
    /// Names of the services that run once to completion. Another service waits for each of them to exit
    /// successfully.
    pub jobs: BTreeSet<String>,
    pub host_ports: ports::ComposeHostPorts,
    /// The containers generated so far.
    pub containers: ComposeContainerSet<'a>,
}

/// Returns the services that another service depends on with the condition `service_completed_successfully`.
pub fn job_names(services: &ComposeYamlNode) -> BTreeSet<String> {
    let conditions = services
        .entries()
        .iter()
        .filter_map(|(_, item)| item.get("depends_on"));
    let names = conditions
        .flat_map(ComposeYamlNode::entries)
        .filter(|(_, dependency)| dependency.get_text("condition") == Some("service_completed_successfully"));
    names.map(|(name, _)| name.clone()).collect()
}

impl ComposeServiceTranslator<'_> {
    /// Translates one Compose service. The service's sequence number, `number`, determines its IP address.
    pub fn translate_service(
        &mut self,
        name: &str,
        item: &ComposeYamlNode,
        number: usize,
    ) -> Result<TranslatedComposeService, String> {
        let mut notes = Vec::new();
        let environ = environment::translate(self.project, self.variables, item)?;
        let keys = self.command_keys(name, item, number, environ, &mut notes);
        Ok(TranslatedComposeService {
            name: name.into(),
            profiles: self.profiles(item),
            notes,
            is_skipped: keys.is_none(),
            keys: keys.unwrap_or_default(),
        })
    }

    /// Returns the Compose profiles that enable the service `item`. The list is empty if the service has no
    /// profiles, or if `COMPOSE_PROFILES` activates one of them.
    fn profiles(&self, item: &ComposeYamlNode) -> Vec<String> {
        let profiles = string_list(item.get("profiles"));
        let is_active = |name: &String| {
            name.is_empty()
                || self
                    .active_profiles
                    .iter()
                    .any(|active| active == name || active == "*")
        };
        if profiles.iter().any(is_active) {
            Vec::new()
        } else {
            profiles
        }
    }

    /// Builds the keys of the service's `!Command`. Returns `None` if the service cannot be translated.
    fn command_keys(
        &mut self,
        name: &str,
        item: &ComposeYamlNode,
        number: usize,
        (file, environ): (Option<String>, environment::EnvAssignmentList),
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Option<Vec<GeneratedYamlMappingEntry>> {
        if let Some(socket) = item.get("volumes").and_then(volumes::find_docker_socket) {
            let text = "the service needs the Docker daemon's socket, which vagga does not provide; the \
                 service was not imported, so keep running it with Docker";
            notes.push(ConfigImportWarning::new(&socket.location, text));
            return None;
        }
        let files = secrets::translate(self.document, self.variables, item, notes);
        let container = self.containers.add(name, item, (file, files.steps), notes)?;
        let mut entries = vec![
            GeneratedYamlMappingEntry::new("container", GeneratedYamlValue::text(&container)),
            GeneratedYamlMappingEntry::new(
                "run",
                GeneratedYamlValue::tagged("Image", image_overrides(item, notes)),
            ),
        ];
        // Make the root file system writable even for Compose services that set `read_only`, because the
        // volumes that an image declares must always be writable.
        entries.push(GeneratedYamlMappingEntry::new(
            "write-mode",
            GeneratedYamlValue::text("transient-hard-link-copy"),
        ));
        entries.extend(
            item.get_text("working_dir")
                .map(|dir| GeneratedYamlMappingEntry::new("work-dir", GeneratedYamlValue::text(dir))),
        );
        entries.extend(self.network(name, item, number, notes));
        let pairs = environ
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        let pairs: Vec<_> = pairs.collect();
        if !pairs.is_empty() {
            entries.push(GeneratedYamlMappingEntry::new(
                "environ",
                GeneratedYamlValue::pairs(pairs),
            ));
        }
        let mounted = self.volumes(name, item, files.volumes, notes);
        if !mounted.is_empty() {
            entries.push(GeneratedYamlMappingEntry::new(
                "volumes",
                GeneratedYamlValue::Map(mounted),
            ));
        }
        entries.extend(self.lifecycle_keys(name, item, notes));
        keys::warn_unsupported(item, notes);
        Some(entries)
    }

    /// Builds the keys for start order, health, restart policy, stopping and the terminal.
    fn lifecycle_keys(
        &self,
        name: &str,
        item: &ComposeYamlNode,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Vec<GeneratedYamlMappingEntry> {
        let has_condition = |other: &String| {
            let condition = item
                .get("depends_on")
                .and_then(|all| all.get(other)?.get_text("condition"));
            condition.is_some_and(|condition| condition != "service_started")
        };
        let restarts = |other: &&String| {
            let restart = item
                .get("depends_on")
                .and_then(|all| all.get(other)?.get("restart"));
            restart.is_some_and(ComposeYamlNode::is_true)
        };
        let dependencies = self.dependencies(name, item, notes);
        let restart_with = dependencies.iter().filter(restarts).cloned().collect();
        let (after, after_start) = dependencies.into_iter().partition(has_condition);
        let list = |names: Vec<String>| (!names.is_empty()).then(|| GeneratedYamlValue::texts(names));
        let flag = |is_set: bool| is_set.then(|| GeneratedYamlValue::boolean(true));
        let is_true = |key| item.get(key).is_some_and(ComposeYamlNode::is_true);
        let keys = [
            ("after", list(after)),
            ("after-start", list(after_start)),
            ("restart-with", list(restart_with)),
            ("job", flag(self.jobs.contains(name))),
            (
                "healthcheck",
                item.get("healthcheck")
                    .map(|check| healthcheck::translate(check, notes)),
            ),
            (
                "restart",
                self.restart_policy(name, item).map(GeneratedYamlValue::text),
            ),
            (
                "stop-signal",
                item.get_text("stop_signal").map(GeneratedYamlValue::text),
            ),
            (
                "stop-timeout",
                healthcheck::duration_of(item, "stop_grace_period", notes),
            ),
            ("tty", flag(is_true("tty"))),
            ("stdin-open", flag(is_true("stdin_open"))),
            ("watch", crate::model::watch::translate(item, notes)),
        ];
        keys.into_iter()
            .filter_map(|(key, value)| Some(GeneratedYamlMappingEntry::new(key, value?)))
            .collect()
    }

    /// Returns the services in the `depends_on` and `links` of the service `name`. Services whose Compose
    /// profiles keep them from running together with `name` are omitted with a warning.
    fn dependencies(
        &self,
        name: &str,
        item: &ComposeYamlNode,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Vec<String> {
        let lists = Vec::from_iter(["depends_on", "links"].iter().filter_map(|key| item.get(key)));
        let Some(depends_on) = lists.first() else {
            return Vec::new();
        };
        let all: BTreeSet<String> = lists
            .iter()
            .flat_map(|list| list.pairs())
            .filter_map(|(name, ..)| name.split(':').next().map(String::from))
            .collect();
        let profiles = self.profiles(item);
        let is_in_same_group = |other: &String| {
            let other = self.document.get("services").and_then(|all| all.get(other));
            other.is_some_and(|other| {
                let other_profiles = self.profiles(other);
                other_profiles.is_empty() || other_profiles.iter().any(|profile| profiles.contains(profile))
            })
        };
        let (after, missing): (Vec<String>, Vec<String>) = all.into_iter().partition(is_in_same_group);
        for other in missing {
            let text = match self.document.get("services").and_then(|all| all.get(&other)) {
                Some(_) => format!(
                    "depends_on: {other} does not run in the same group as {name}, so the \
                     dependency was dropped; check their `profiles`"
                ),
                None => format!(
                    "depends_on: service {other} is not defined, so the dependency was dropped; check \
                     the service name"
                ),
            };
            notes.push(ConfigImportWarning::new(&depends_on.location, text));
        }
        after
    }

    fn restart_policy(&self, name: &str, item: &ComposeYamlNode) -> Option<&'static str> {
        let policy = item.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
        let word = item
            .get_text("restart")
            .or_else(|| policy.map(|p| p.get_text("condition").unwrap_or("any")))?;
        match word.split(':').next().unwrap_or_default() {
            // This service must run to completion, which would never happen if it were always restarted.
            // Restart it only on failure.
            "always" | "unless-stopped" | "any" if self.jobs.contains(name) => Some("on-failure"),
            "always" | "unless-stopped" | "any" => Some("always"),
            "on-failure" => Some("on-failure"),
            _ => None,
        }
    }

    /// Builds the service's volumes from `volumes`,  `files` (secrets and configs), `tmpfs`
    /// and `shm_size`.
    fn volumes(
        &self,
        name: &str,
        item: &ComposeYamlNode,
        files: Vec<GeneratedYamlMappingEntry>,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Vec<GeneratedYamlMappingEntry> {
        let mut all = match item.get("volumes") {
            Some(list) => volumes::translate(
                self.project,
                list,
                name,
                self.document.get("volumes"),
                &self.variables.context.host,
                notes,
            ),
            None => Vec::new(),
        };
        all.extend(files);
        for path in string_list(item.get("tmpfs")) {
            let path = path.split(':').next().unwrap_or_default().to_string();
            all.push(GeneratedYamlMappingEntry::new(
                path,
                GeneratedYamlValue::tagged("Tmpfs", GeneratedYamlValue::Map(Vec::new())),
            ));
        }
        if let Some(size) = item.get_text("shm_size").and_then(convert_size) {
            let size = GeneratedYamlValue::pairs([("size".to_string(), size)]);
            all.push(GeneratedYamlMappingEntry::new(
                "/dev/shm",
                GeneratedYamlValue::tagged("Tmpfs", size),
            ));
        }
        all
    }
}

/// Converts a Compose size such as `64m`, `1gb` or a plain number to vagga's size syntax.
fn convert_size(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let text = text.strip_suffix('b').unwrap_or(&text);
    let unit = match text.chars().last()? {
        'k' => "ki",
        'm' => "Mi",
        'g' => "Gi",
        c if c.is_ascii_digit() => "",
        _ => return None,
    };
    let digits = text.trim_end_matches(['k', 'm', 'g']);
    digits.parse::<u64>().ok().map(|number| format!("{number}{unit}"))
}

pub fn string_list(item: Option<&ComposeYamlNode>) -> Vec<String> {
    let all = item.map(ComposeYamlNode::list).unwrap_or_default();
    all.into_iter()
        .filter_map(|item| item.text().map(str::to_string))
        .collect()
}

/// Builds the value of `run: !Image`, which runs the image's own entrypoint. The Compose service's
/// `entrypoint`, `command` and `user` override the image's values if they are set.
fn image_overrides(item: &ComposeYamlNode, notes: &mut Vec<ConfigImportWarning>) -> GeneratedYamlValue {
    let mut keys = Vec::new();
    for key in ["entrypoint", "command"] {
        let Some(value) = item
            .get(key)
            .filter(|value| value.value != ComposeYamlValue::Null)
        else {
            continue;
        };
        let args = match value.text() {
            Some(text) => words::split(text),
            None => Ok(string_list(Some(value))),
        };
        match args {
            Ok(args) => keys.push(GeneratedYamlMappingEntry::new(
                key,
                GeneratedYamlValue::texts(args),
            )),
            Err(reason) => notes.push(ConfigImportWarning::new(
                &value.location,
                format!("{key}: {reason}"),
            )),
        }
    }
    keys.extend(
        item.get_text("user")
            .filter(|user| !["", ":"].contains(user))
            .map(|user| GeneratedYamlMappingEntry::new("user", GeneratedYamlValue::text(user))),
    );
    for key in ["hide-project", "map-user"] {
        keys.push(GeneratedYamlMappingEntry::new(
            key,
            GeneratedYamlValue::boolean(true),
        ));
    }
    GeneratedYamlValue::Map(keys)
}
