//! Finds the keys of a Compose service that have no effect in development.

use vagga_base::image_name::OciPlatform;

use super::build::{ImageSource, default_platform, image_source};
use super::keys::{is_supported, mentions};
use super::secrets::definition_name;
use super::{ModelSource, privileges};
use crate::ConfigImportWarning;
use crate::load::paths::project_relative;
use crate::load::tree::{ComposeYamlNode, string_list};

/// The beginnings of the keys and options that a service can do without. All others need the user's agreement.
#[rustfmt::skip]
const HARMLESS_PREFIXES: &[&str] = &[
    // Metadata and output
    "annotations", "attach", "label", "logging", "build.cache_", "build.labels", "build.tags",
    // Limits and scheduling
    "blkio_config", "cgroup_parent", "cpu", "mem", "oom_", "pids_limit", "read_only", "scale", "storage_opt", "deploy.",
    "depends_on.", "pull_refresh_after", "build.shm_size", "build.ulimits",
    // `file_notes` checks these options.
    "configs.", "secrets.",
];

/// The values that describe what vagga does anyway.
const DEFAULT_VALUES: [&str; 5] = ["", "false", "default", "private", "shareable"];

/// Returns the notes about the service `item`, whose ignored options are `options`.
pub(super) fn notes(
    source: &ModelSource,
    item: &ComposeYamlNode,
    options: &[(String, &ComposeYamlNode)],
) -> Vec<ConfigImportWarning> {
    let keys = item.entries().iter();
    let mut notes = Vec::from_iter(keys.filter_map(|(key, value)| key_note(source, item, key, value)));
    for (key, value) in options {
        let is_handled = match key.as_str() {
            "pull_policy" => true,
            "env_file.format" => value.text() == Some("raw"),
            "build.platforms" => mentions(value, &OciPlatform::host().to_string()),
            _ => false,
        };
        notes.extend((!is_handled).then(|| ignored(key, value)));
    }
    for key in ["deploy.replicas", "deploy.resources.limits"] {
        notes.extend(
            item.get_nested(key)
                .and_then(|value| key_note(source, item, key, value)),
        );
    }
    if let Some(devices) = item.get_nested("deploy.resources.reservations.devices") {
        notes.push(ignored("devices", devices));
    }
    if let (Some(build), Some(platform)) = (item.get("build"), default_platform(source, item)) {
        let text = format!("DOCKER_DEFAULT_PLATFORM: the image is built for this host instead of {platform}");
        notes.push(build.warning(text).unsupported("platform", None));
    }
    notes.extend(file_notes(source, item));
    notes
}

fn ignored(key: &str, value: &ComposeYamlNode) -> ConfigImportWarning {
    match HARMLESS_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) {
        true => value
            .warning(format!("{key} has no effect in development"))
            .harmless(),
        false => value
            .warning(format!("{key} is not supported"))
            .unsupported(key, None),
    }
}

fn key_note(
    source: &ModelSource,
    item: &ComposeYamlNode,
    key: &str,
    value: &ComposeYamlNode,
) -> Option<ConfigImportWarning> {
    let unsupported = |reason: &str| Some(value.warning(format!("{key}: {reason}")).unsupported(key, None));
    let text = value.text().unwrap_or_default();
    let has_any = |patterns: &[&str]| patterns.iter().any(|pattern| mentions(value, pattern));
    let is_pulled = || matches!(image_source(source, "", item), Ok(ImageSource::Registry(_)));
    // vagga applies none of the profiles that these values turn off.
    let is_unconfined = |option: &String| option.ends_with("unconfined") || option.ends_with("disable");
    match key {
        _ if value.list().is_empty() || value.text().is_some() && DEFAULT_VALUES.contains(&text) => None,
        "scale" | "deploy.replicas" if ["0", "1"].contains(&text) => None,
        "scale" | "read_only" => Some(ignored(key, value)),
        "platform" if item.get("build").is_some() && !text.starts_with(&OciPlatform::host().to_string()) => {
            unsupported("the image is built for this host")
        }
        "dns" | "dns_opt" | "dns_search" | "extra_hosts" if item.get_text("network_mode") == Some("host") => {
            unsupported("a service on the host's network uses the host's name resolution")
        }
        "pull_policy" if ["build", "if_not_present", "missing"].contains(&text) || !is_pulled() => None,
        "pull_policy" if text == "never" => {
            unsupported("the image is pulled, because Docker's images are not available")
        }
        "pull_policy" => unsupported("only `vagga pull` replaces a downloaded image"),
        "tmpfs" if has_any(&["uid=", "gid=", "mode=", ":ro", ",ro"]) => {
            unsupported("the mount belongs to root, and has mode 1777")
        }
        "security_opt" if string_list(Some(value)).iter().all(is_unconfined) => None,
        _ if is_supported(key) || privileges::is_supported(key, value) => None,
        _ => Some(ignored(key, value)),
    }
}

/// Returns the notes about secrets and configs. Compose too ignores the owner and mode of one that has a `file`.
fn file_notes(source: &ModelSource, item: &ComposeYamlNode) -> Vec<ConfigImportWarning> {
    let mut notes = Vec::new();
    for kind in ["secrets", "configs"] {
        for entry in item.get_list(kind) {
            let name = definition_name(entry);
            let definition = source.document.get(kind).and_then(|all| all.get(name));
            match definition.and_then(|definition| definition.get_text("file")) {
                Some(file) if project_relative(file).is_some_and(|path| !source.root.exists(path)) => {
                    let text = format!("{kind}: the file {file} does not exist; create it");
                    notes.push(entry.warning(text).for_dropped_value());
                }
                None if ["uid", "gid", "mode"].iter().any(|key| entry.get(key).is_some()) => {
                    let text = format!("{kind}: {name} belongs to root, and has mode 644");
                    notes.push(
                        entry
                            .warning(text)
                            .unsupported(&format!("{kind}.mode"), Some(name)),
                    );
                }
                _ => {}
            }
        }
    }
    notes
}
