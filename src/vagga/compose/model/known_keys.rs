//! Refuses the files that Docker Compose refuses. An unknown key is usually misspelled or misplaced, and a value of the
//! wrong kind usually lacks its quotes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use common::config::suggest;

use super::key_schema::{Shape, keys_of};
use super::key_table::{NULLABLE_KEYS, SET_KEYS};
use super::mounts::MountKind;
use super::{ComposeService, key_table, limits, spec};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};

/// Fails with a line for each unknown key, unfit value or undefined network of the merged Compose files.
pub(super) fn check(document: &ComposeYamlNode) -> Result<(), String> {
    let mut lines = Vec::new();
    check_value(key_table::PROJECT, "", document, &mut lines);
    let networks = document.get_entries("networks");
    let workloads = document
        .get_entries("services")
        .iter()
        .chain(document.get_entries("jobs"));
    for service in workloads.flat_map(|(_, item)| item.get_list("pre_start").into_iter().chain([item])) {
        for (name, _, entry) in service.get_pairs("networks") {
            if name != "default" && networks.iter().all(|(key, _)| *key != name) {
                let location = &entry.location;
                lines.push(format!("{location}: undefined network {name:?}; correct it, or add it to the top-level `networks`"));
            }
        }
    }
    fail_with(lines)
}

/// Adds a line for each problem at or below `node`, which is the value of `key` or one of its items.
fn check_value(shape: Shape, key: &str, node: &ComposeYamlNode, lines: &mut Vec<String>) {
    let location = &node.location;
    let text = node.text().unwrap_or_default();
    // A deployment asks for the values that are missing.
    let mut references = node.references.as_deref().into_iter().flatten();
    let is_known = !text.is_empty() && references.all(|reference| reference.missing.is_empty());
    match shape.select(node) {
        // `!reset` empties any key.
        None if node.value == ComposeYamlValue::Null
            && (node.tag.is_some() || NULLABLE_KEYS.contains(&key)) => {}
        None => lines.push(format!("{location}: `{key}` must be {}", shape.describe())),
        Some(Shape::Boolean) if is_known && node.boolean().is_none() => {
            lines.push(format!("{location}: `{key}` must be true or false"));
        }
        Some(Shape::Choice(choices)) if is_known && !choices.contains(&text) => {
            let choices = choices.join(", ");
            lines.push(format!(
                "{location}: unknown {key} {text:?}; use one of {choices}"
            ));
        }
        // A variable can stand for an encrypted value, which the planner reports.
        Some(Shape::Format(description, is_valid))
            if is_known && node.references.is_none() && !is_valid(text) =>
        {
            lines.push(format!("{location}: `{key}` must be {description}"));
        }
        Some(Shape::List(shape)) => {
            let is_set = SET_KEYS.split(' ').any(|name| name == key);
            let mut texts = BTreeSet::new();
            for item in node.list() {
                if is_set && item.text().is_some_and(|text| !texts.insert(text)) {
                    lines.push(format!(
                        "{}: `{key}` has this item twice; remove one",
                        item.location
                    ));
                }
                if ["depends_on", "networks"].contains(&key)
                    && item.text().is_some_and(|text| text.contains('='))
                {
                    lines.push(format!("{}: each item of `{key}` must be a name", item.location));
                }
                match shape.select(item) {
                    Some(_) => check_value(*shape, key, item, lines),
                    None => lines.push(describe_unfit_item(*shape, key, item)),
                }
            }
        }
        Some(Shape::Names(shape)) => {
            for (name, value) in node.entries() {
                // Merging turns a list into a mapping, in which an item that is not a string has no name.
                if name.is_empty() && value.references.is_none() {
                    lines.push(describe_unfit_item(Shape::Scalar, key, value));
                } else if value.value != ComposeYamlValue::Null
                    && !(name.starts_with("x-") && matches!(shape, Shape::Keys(_)))
                {
                    check_value(*shape, name, value, lines);
                }
            }
        }
        Some(Shape::Keys(groups)) => {
            for (name, value) in node.entries().iter().filter(|(name, _)| !name.starts_with("x-")) {
                if let Some((_, row)) = keys_of(groups).find(|(known, _)| known == name) {
                    check_value(row.shape, name, value, lines);
                    continue;
                }
                let hint = match suggest::closest(name, keys_of(groups).map(|(known, _)| known)) {
                    Some(suggestion) => format!("did you mean {suggestion:?}?"),
                    None => {
                        "check its spelling and indentation, or start an extension's name with \"x-\"".into()
                    }
                };
                lines.push(format!("{}: unknown key {name:?}; {hint}", value.location));
            }
        }
        Some(_) => {}
    }
}

fn describe_unfit_item(shape: Shape, key: &str, item: &ComposeYamlNode) -> String {
    let hint = match (&item.value, shape) {
        (ComposeYamlValue::Map(_), _) if ["environment", "args", "labels"].contains(&key) => {
            "; write NAME=VALUE, in quotes if it contains \": \""
        }
        (ComposeYamlValue::Map(_), _) => "; put it in quotes, because it contains \": \"",
        (ComposeYamlValue::List(_), Shape::Scalar) => {
            "; lists cannot be nested or merged, and a single \"-\" needs quotes"
        }
        _ => "",
    };
    format!(
        "{}: each item of `{key}` must be {}{hint}",
        item.location,
        shape.describe()
    )
}

/// Fails with a line for each undefined volume or dependency of the `services`, and for their conflicting keys.
pub(super) fn check_references(
    document: &ComposeYamlNode,
    services: &BTreeMap<String, Rc<ComposeService>>,
) -> Result<(), String> {
    let mut lines = Vec::new();
    let is_defined = |name: &str| document.get_entries("volumes").iter().any(|(key, _)| key == name);
    let mut container_names = BTreeMap::new();
    for service in services.values() {
        lines.extend(conflicts(&service.definition));
        if let Some(name) = service
            .definition
            .get("container_name")
            .filter(|_| service.is_active)
            && let Some(text) = name.text().filter(|text| !text.is_empty())
            && let Some(other) = container_names.insert(text, &service.name)
        {
            let location = &name.location;
            lines.push(format!(
                "{location}: {other} has the same `container_name`; change one of them"
            ));
        }
        for mount in service.mounts.iter().flatten() {
            if mount.kind == MountKind::NamedVolume && !is_defined(&mount.source) {
                lines.push(format!(
                    "{}: undefined volume {:?}; add it to the top-level `volumes`, or start a path with ./",
                    mount.location, mount.source
                ));
            }
        }
        for dependency in service
            .dependencies
            .iter()
            .filter(|other| !services.contains_key(&other.service))
        {
            lines.push(format!(
                "{}: undefined service {:?}; correct or remove this dependency",
                service.dependencies_location(),
                dependency.service
            ));
        }
    }
    fail_with(lines)
}

/// Returns a line for each setting of the service `item` that Docker Compose refuses.
fn conflicts(item: &ComposeYamlNode) -> Vec<String> {
    let find = |path| {
        let node = item.get_nested(path)?;
        let is_set = node
            .text()
            .map_or(!node.pairs().is_empty(), |text| !text.is_empty());
        is_set.then_some(node)
    };
    let mut lines = Vec::new();
    for (first, second) in [
        ("network_mode", "networks"),
        ("build.dockerfile", "build.dockerfile_inline"),
    ] {
        if let (Some(node), Some(_)) = (find(first), find(second)) {
            let location = &node.location;
            lines.push(format!(
                "{location}: `{first}` cannot be combined with `{second}`; remove one of them"
            ));
        }
    }
    let amount = |node: &ComposeYamlNode| node.text().and_then(limits::parse_size).unwrap_or_default();
    for (short, section, long) in [
        ("cpus", "deploy.resources.limits", "deploy.resources.limits.cpus"),
        (
            "mem_limit",
            "deploy.resources.limits",
            "deploy.resources.limits.memory",
        ),
        (
            "pids_limit",
            "deploy.resources.limits",
            "deploy.resources.limits.pids",
        ),
        (
            "mem_reservation",
            "deploy.resources.reservations",
            "deploy.resources.reservations.memory",
        ),
        ("scale", "deploy.replicas", "deploy.replicas"),
    ] {
        if let (Some(node), Some(_)) = (find(short), find(section))
            && (amount(node) != 0.0 || short == "scale")
            && amount(node) != find(long).map_or(0.0, amount)
        {
            let location = &node.location;
            lines.push(format!(
                "{location}: `{short}` conflicts with `{section}`; set only `{long}`"
            ));
        }
    }
    if let (Some(platform), Some(built)) = (find("platform"), find("build.platforms"))
        && !built.list().iter().any(|other| other.text() == platform.text())
    {
        lines.push(format!(
            "{}: `build.platforms` lacks the service's `platform`; add it",
            built.location
        ));
    }
    if let Some(restart) = find("restart").filter(|_| spec::restart_policy(item).is_none()) {
        lines.push(format!(
            "{}: unknown restart policy; use one of \"no\", always, on-failure, unless-stopped",
            restart.location
        ));
    }
    lines
}

fn fail_with(mut lines: Vec<String>) -> Result<(), String> {
    // Services that share a YAML anchor repeat its lines.
    lines.dedup();
    match lines.is_empty() {
        true => Ok(()),
        false => Err(lines.join("\n")),
    }
}
