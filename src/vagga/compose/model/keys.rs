//! Finds the settings of a Compose service that [`super::key_table`] does not honour.

use vagga_base::image_name::OciPlatform;

use super::build::{ImageSource, default_platform, image_source};
use super::differences::{RefusedSetting, ServiceDifferences};
use super::key_schema::{Effect, KeyRow, Shape, keys_of};
use super::key_table::{CONFIG, JOB_OR_STEP, NETWORK, SECRET, SERVICE, VOLUME};
use super::secrets::definition_name;
use super::{ModelSource, mounts, privileges};
use crate::load::paths::project_relative;
use crate::load::tree::{ComposeYamlNode, string_list};

/// The logging drivers that only store the output on the host.
const LOCAL_LOG_DRIVERS: [&str; 4] = ["", "journald", "json-file", "local"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Development,
    Production,
}

/// A key that is not honoured, with a value that is not its default.
struct Setting<'a> {
    /// The path without the names that the user chooses, such as `networks.ipv4_address`.
    key: String,
    row: &'static KeyRow,
    effect: Effect,
    value: &'a ComposeYamlNode,
    /// The volume, network, secret or config that the key belongs to.
    subject: &'a str,
}

impl Setting<'_> {
    /// Returns the key of the entry that accepts the setting, and its value if that is not the setting's own.
    /// Users have stored these entries, so their names must stay.
    fn entry(&self) -> (&str, Option<&str>) {
        let subject = Some(self.subject);
        match self.key.as_str() {
            "deploy.resources.reservations.devices" => ("devices", None),
            "logging" => ("logging", self.value.get_text("driver")),
            "volumes.external" => ("external", subject),
            "volumes.driver_opts" => ("driver_opts", subject),
            "volumes.volume.subpath" => ("subpath", subject),
            key @ ("secrets.mode" | "configs.mode") => (key, subject),
            key => (key, None),
        }
    }
}

/// Compares the service `item` with the table for one stage.
struct SettingFinder<'a> {
    source: &'a ModelSource<'a>,
    item: &'a ComposeYamlNode,
    stage: Stage,
}

impl<'a> SettingFinder<'a> {
    /// Returns the settings of the service, and those of the top-level definitions that it uses.
    fn settings(&self) -> Vec<Setting<'a>> {
        let mut found = Vec::new();
        self.collect(SERVICE, self.item, "", "", &mut found);
        self.collect(JOB_OR_STEP, self.item, "", "", &mut found);
        for (section, shape) in [
            ("networks", NETWORK),
            ("volumes", VOLUME),
            ("secrets", SECRET),
            ("configs", CONFIG),
        ] {
            for name in used_names(self.item, section) {
                if let Some(definition) = self.definition(section, name) {
                    self.collect(shape, definition, &format!("{section}."), name, &mut found);
                }
            }
        }
        found
    }

    fn definition(&self, section: &str, name: &str) -> Option<&'a ComposeYamlNode> {
        self.source.document.get(section)?.get(name)
    }

    fn collect(
        &self,
        shape: Shape,
        node: &'a ComposeYamlNode,
        prefix: &str,
        subject: &'a str,
        found: &mut Vec<Setting<'a>>,
    ) {
        match shape.select(node) {
            Some(Shape::List(shape)) => {
                for item in node.list() {
                    self.collect(*shape, item, prefix, definition_name(item), found);
                }
            }
            Some(Shape::Names(shape)) => {
                for (name, value) in node.entries() {
                    self.collect(*shape, value, prefix, name, found);
                }
            }
            Some(Shape::Keys(groups)) => {
                // Each step is a service, which reports its own settings.
                for (name, value) in node.entries().iter().filter(|(name, _)| name != "pre_start") {
                    let Some((_, row)) = keys_of(groups).find(|(known, _)| known == name) else {
                        continue;
                    };
                    let key = format!("{prefix}{name}");
                    let effect = match self.stage {
                        Stage::Development => row.development,
                        Stage::Production => row.production,
                    };
                    if effect == Effect::Honoured {
                        self.collect(row.shape, value, &format!("{key}."), subject, found);
                    } else if !row.is_default(value) {
                        found.push(Setting {
                            key,
                            row,
                            effect,
                            value,
                            subject,
                        });
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns the items of the setting's list, or its single value, for which the user must accept a difference.
    fn refused_values(&self, setting: &Setting<'a>) -> Vec<&'a ComposeYamlNode> {
        let mut values = setting.value.list();
        values.retain(|value| setting.effect == Effect::Stops && self.makes_difference(setting, value));
        values
    }

    fn makes_difference(&self, setting: &Setting, value: &ComposeYamlNode) -> bool {
        let text = value.text().unwrap_or_default();
        let is_development = self.stage == Stage::Development;
        let is_host = |platform: &str| platform.starts_with(&OciPlatform::host().to_string());
        let definition = |section| self.definition(section, setting.subject);
        match setting.entry().0 {
            "cap_add" => !privileges::is_available_capability(text),
            // Development applies none of the profiles that these values turn off. lithos always sets the flag.
            "security_opt" => {
                let is_unconfined = text.ends_with("unconfined") || text.ends_with("disable");
                !(text.starts_with("no-new-privileges") || is_development && is_unconfined)
            }
            "platform" => self.item.get("build").is_some() && !is_host(text),
            "build.platforms" => !string_list(Some(setting.value)).iter().any(|text| is_host(text)),
            "dns" | "dns_opt" | "dns_search" | "extra_hosts" => {
                self.item.get_text("network_mode") == Some("host")
            }
            // With `never`, Docker would use a local image. The registry's image of that name may be a stranger's.
            "pull_policy" => {
                let source = image_source(self.source, "", self.item);
                (is_development || text == "never") && matches!(source, Ok(ImageSource::Registry(_)))
            }
            "logging" => !LOCAL_LOG_DRIVERS.contains(&value.get_text("driver").unwrap_or_default()),
            "tmpfs" => text
                .split([':', ','])
                .any(|option| ["noexec", "ro"].contains(&option)),
            "driver_opts" => definition("volumes").and_then(mounts::project_device).is_none(),
            "volumes.tmpfs.mode" | "secrets.mode" | "configs.mode" if text.starts_with('0') => false,
            // Compose too ignores the mode of a secret or config that has a `file`.
            "secrets.mode" => definition("secrets").is_some_and(|secret| secret.get("file").is_none()),
            "configs.mode" => definition("configs").is_some_and(|config| config.get("file").is_none()),
            _ => true,
        }
    }
}

/// Returns the names of the top-level definitions in `section` that the service `item` may use.
fn used_names<'a>(item: &'a ComposeYamlNode, section: &str) -> Vec<&'a str> {
    match item.get_entries(section) {
        [] if section == "networks" && item.get_list(section).is_empty() => vec!["default"],
        [] => item
            .get_list(section)
            .into_iter()
            .filter_map(|entry| definition_name(entry).split(':').next())
            .collect(),
        entries => entries.iter().map(|(name, _)| name.as_str()).collect(),
    }
}

/// Adds the settings of the service `item` that development or production lacks to `differences`.
pub(super) fn find_unsupported(
    source: &ModelSource,
    item: &ComposeYamlNode,
    differences: &mut ServiceDifferences,
) {
    let finder = |stage| SettingFinder { source, item, stage };
    add_development_notes(&finder(Stage::Development), differences);
    add_refused_settings(&finder(Stage::Production), differences);
    if let (Some(build), Some(platform)) = (item.get("build"), default_platform(source, item)) {
        let text = format!("DOCKER_DEFAULT_PLATFORM: the image is built for this host instead of {platform}");
        let note = build.warning(text).unsupported("platform", None);
        differences.development.push(note);
    }
    // Either spelling could be the one that a database has stored as its password.
    let variables = ["environment", "build.args"]
        .into_iter()
        .filter_map(|key| item.get_nested(key));
    for (name, value) in variables.flat_map(ComposeYamlNode::entries) {
        if value.is_ambiguous_number {
            differences.refuse(RefusedSetting {
                key: "unquoted-number".into(),
                value: Some(name.clone()),
                location: value.location.to_string(),
                consequence: "the value is passed as typed, whereas Docker Compose turns 1.10 into 1.1, and 010 into 8",
                fix: "Put the value that the service needs in quotes.",
                is_harmful: false,
            });
        }
    }
    for kind in ["secrets", "configs"] {
        for entry in item.get_list(kind) {
            let definition = source
                .document
                .get(kind)
                .and_then(|all| all.get(definition_name(entry)));
            if let Some(file) = definition.and_then(|definition| definition.get_text("file"))
                && project_relative(file).is_some_and(|path| !source.root.exists(path))
            {
                let note = entry.warning(format!("{kind}: the file {file} does not exist; create it"));
                differences.development.push(note.for_dropped_value());
            }
        }
    }
}

fn add_development_notes(finder: &SettingFinder, differences: &mut ServiceDifferences) {
    for setting in finder.settings() {
        let key = &setting.key;
        if key == "triggers.schedule" {
            differences.development.push(
                setting
                    .value
                    .warning(format!("{key}: {}", setting.row.consequence)),
            );
        } else if setting.effect == Effect::Differs {
            let note = setting
                .value
                .warning(format!("{key} has no effect in development"));
            differences.development.push(note.harmless());
        } else if !finder.refused_values(&setting).is_empty() {
            let text = format!("{key} is not supported: {}", setting.row.consequence);
            let (key, value) = setting.entry();
            let note = setting.value.warning(text);
            let note = note.unsupported_with_risk(key, value, setting.row.is_harmful);
            differences.development.push(note);
        }
    }
}

fn add_refused_settings(finder: &SettingFinder, differences: &mut ServiceDifferences) {
    for setting in finder.settings() {
        let (key, subject) = setting.entry();
        for node in finder.refused_values(&setting) {
            let is_whole_mapping = std::ptr::eq(node, setting.value) && node.text().is_none();
            let values = match subject {
                Some(subject) => vec![Some(subject.into())],
                None if is_whole_mapping => node.pairs().into_iter().map(|(name, ..)| Some(name)).collect(),
                None => vec![node.text().filter(|_| !node.is_true()).map(String::from)],
            };
            let refused = values.into_iter().map(|value| RefusedSetting {
                key: key.into(),
                value,
                location: node.location.to_string(),
                consequence: setting.row.consequence,
                fix: match key {
                    "external" | "driver_opts" | "volumes.driver" => {
                        "Remove the key, and copy the data to the new volume, as \"Import and export data\" in the manual describes."
                    }
                    _ => "Change the service so that it works without that key.",
                },
                is_harmful: setting.row.is_harmful,
            });
            differences.refused_in_production.extend(refused);
        }
    }
}
