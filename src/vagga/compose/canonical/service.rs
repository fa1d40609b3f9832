//! Describes one service with Compose's long syntax.

use std::path::Path;

use serde_json::{Value, json};

use super::scalars::{convert, convert_entries};
use super::{Object, PathResolver};
use crate::Checked;
use crate::load::paths::DEFAULT_CONTEXT_KEY;
use crate::load::tree::{ComposeYamlNode, string_list};
use crate::model::ComposeService;
use crate::model::build::ComposeBuild;
use crate::model::mounts::{ComposeMount, MountKind};
use crate::model::ports::{PortEntry, format_range};
use crate::model::secrets::{SECRETS_DIR, definition_name};
use crate::model::spec::read_arguments;

pub fn describe(service: &ComposeService, paths: &PathResolver) -> Checked<Object> {
    let definition = &service.definition;
    if service.image.is_none() && service.build.is_none() {
        service.image_source.as_ref().map_err(Clone::clone)?;
    }
    let mut keys = convert_entries(definition);
    keys.remove("env_file");
    for key in ["command", "entrypoint"] {
        if let Some(arguments) = read_arguments(definition, key) {
            keys.insert(key.into(), json!(arguments?));
        }
    }
    let mut ports = Vec::new();
    for (entry, node) in service.ports.iter().zip(definition.get_list("ports")) {
        ports.extend(describe_ports(entry, node)?);
    }
    let mut volumes = Vec::new();
    for (mount, node) in service.mounts.iter().zip(definition.get_list("volumes")) {
        volumes.push(describe_mount(mount.as_ref().map_err(Clone::clone)?, node, paths));
    }
    let variables = service.environment.variables.iter();
    let mut extra_hosts = Vec::from_iter(definition.get_pairs("extra_hosts").into_iter().map(
        |(name, address, _)| match address {
            Some(address) => format!("{name}={address}"),
            None => name.replacen(':', "=", 1),
        },
    ));
    extra_hosts.sort();
    let long_forms = [
        (
            "build",
            json!(service.build.as_ref().map(|build| describe_build(build, paths))),
        ),
        ("configs", file_references(definition, "configs", None)),
        ("depends_on", dependencies(service)),
        (
            "devices",
            definition
                .get_list("devices")
                .into_iter()
                .map(describe_device)
                .collect(),
        ),
        (
            "environment",
            Value::from_iter(variables.map(|variable| (&variable.name, variable.value.clone()))),
        ),
        ("extra_hosts", extra_hosts.into()),
        ("networks", networks(service)),
        ("ports", ports.into()),
        (
            "secrets",
            file_references(definition, "secrets", Some(SECRETS_DIR)),
        ),
        ("volumes", volumes.into()),
    ];
    set_long_forms(&mut keys, long_forms);
    if let Some(script) = definition
        .get_nested("healthcheck.test")
        .and_then(ComposeYamlNode::text)
    {
        keys["healthcheck"]["test"] = json!(["CMD-SHELL", script]);
    }
    let watch_rules = keys
        .get_mut("develop")
        .and_then(|develop| develop.get_mut("watch")?.as_array_mut());
    for path in watch_rules
        .into_iter()
        .flatten()
        .filter_map(|rule| rule.get_mut("path"))
    {
        *path = paths.absolute(path.as_str().unwrap_or_default());
    }
    Ok(keys)
}

/// Replaces the values of `keys`, and removes the keys whose new value is empty.
fn set_long_forms<const N: usize>(keys: &mut Object, long_forms: [(&str, Value); N]) {
    for (key, value) in long_forms {
        if value.is_null() || value == json!([]) || value == json!({}) {
            keys.remove(key);
        } else {
            keys.insert(key.into(), value);
        }
    }
}

fn describe_build(build: &ComposeBuild, paths: &PathResolver) -> Object {
    let definition = &build.definition;
    let mut keys = convert_entries(definition);
    keys.remove(DEFAULT_CONTEXT_KEY);
    let long_forms = [
        ("args", Value::from_iter(build.args.clone())),
        ("context", paths.absolute(&build.context)),
        ("secrets", file_references(definition, "secrets", None)),
    ];
    set_long_forms(&mut keys, long_forms);
    let contexts = keys.get_mut("additional_contexts").and_then(Value::as_object_mut);
    for context in contexts.into_iter().flat_map(Object::values_mut) {
        if let Some(path) = context.as_str().filter(|path| !path.starts_with("service:")) {
            *context = paths.absolute(path);
        }
    }
    if !keys.contains_key("dockerfile_inline") {
        keys.insert("dockerfile".into(), json!(build.dockerfile));
    }
    keys
}

/// Returns one mapping for each container port of `entry`.
fn describe_ports(entry: &PortEntry, node: &ComposeYamlNode) -> Checked<Vec<Value>> {
    let invalid = || {
        node.warning(format!(
            "ports: cannot parse {:?}; write it as HOST:CONTAINER",
            entry.label
        ))
    };
    let mapping = entry.mapping.as_ref().ok_or_else(invalid)?;
    let (first, last) = mapping.target;
    let mut ports = Vec::new();
    for target in first..=last {
        let mut keys = convert_entries(node);
        keys.entry("mode").or_insert("ingress".into());
        let published = match mapping.published {
            Some((start, _)) if first != last => {
                Some(start.checked_add(target - first).ok_or_else(invalid)?.to_string())
            }
            range => range.map(format_range),
        };
        let long_forms = [
            ("host_ip", json!(mapping.host_ip)),
            ("protocol", json!(mapping.protocol)),
            ("published", json!(published)),
            ("target", json!(target)),
        ];
        set_long_forms(&mut keys, long_forms);
        ports.push(keys.into());
    }
    Ok(ports)
}

fn describe_mount(mount: &ComposeMount, node: &ComposeYamlNode, paths: &PathResolver) -> Value {
    let mut keys = convert_entries(node);
    let (kind, source) = match mount.kind {
        MountKind::Bind => ("bind", paths.absolute(&mount.source)),
        MountKind::NamedVolume => ("volume", json!(mount.source)),
        MountKind::AnonymousVolume => ("volume", Value::Null),
        MountKind::Tmpfs => ("tmpfs", Value::Null),
    };
    let long_forms = [
        ("read_only", json!(mount.is_read_only.then_some(true))),
        ("source", source),
        ("target", json!(mount.target.to_string_lossy())),
        ("type", json!(kind)),
    ];
    set_long_forms(&mut keys, long_forms);
    let mut described = Value::from(keys);
    if let Some(text) = node.text() {
        if mount.kind == MountKind::Bind {
            described["bind"]["create_host_path"] = true.into();
        } else {
            described["volume"] = json!({});
        }
        for option in text.split(':').nth(2).unwrap_or_default().split(',') {
            match option {
                "nocopy" => described["volume"]["nocopy"] = true.into(),
                "z" | "Z" => described["bind"]["selinux"] = option.into(),
                "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                    described["bind"]["propagation"] = option.into()
                }
                _ => {}
            }
        }
    }
    described
}

fn describe_device(node: &ComposeYamlNode) -> Value {
    let Some(text) = node.text() else {
        return convert("devices", node);
    };
    let mut parts = text.split(':');
    let source = parts.next();
    json!({"source": source, "target": parts.next().or(source), "permissions": parts.next().unwrap_or("rwm")})
}

/// Describes the secrets or configs of a service or a build. `default_dir` is the directory of the default `target`.
fn file_references(owner: &ComposeYamlNode, key: &str, default_dir: Option<&str>) -> Value {
    let describe = |node: &ComposeYamlNode| {
        let mut keys = convert_entries(node);
        let name = definition_name(node);
        keys.insert("source".into(), name.into());
        if let Some(dir) = default_dir {
            keys.entry("target")
                .or_insert(Path::new(dir).join(name).to_string_lossy().into());
        }
        Value::from(keys)
    };
    owner.get_list(key).into_iter().map(describe).collect()
}

fn dependencies(service: &ComposeService) -> Value {
    let declared = service.definition.get_pairs("depends_on");
    let mut described = Object::new();
    for dependency in &service.dependencies {
        let entry = declared.iter().find(|(name, ..)| *name == dependency.service);
        let required = entry.and_then(|(.., options)| options.get("required"));
        let mut keys = json!({"condition": dependency.condition, "required": required.is_none_or(ComposeYamlNode::is_true)});
        // Compose restarts a service together with the services under its `links`.
        if dependency.restarts || entry.is_none() {
            keys["restart"] = true.into();
        }
        described.insert(dependency.service.clone(), keys);
    }
    described.into()
}

fn networks(service: &ComposeService) -> Value {
    let definition = &service.definition;
    let named = string_list(definition.get("networks"))
        .into_iter()
        .map(|name| (name, Value::Null));
    let configured = definition
        .get_entries("networks")
        .iter()
        .map(|(name, options)| (name.clone(), convert("networks", options)));
    let mut networks = Object::from_iter(named.chain(configured));
    if networks.is_empty() && definition.get_text("network_mode").is_none() {
        networks.insert("default".into(), Value::Null);
    }
    networks.into()
}
