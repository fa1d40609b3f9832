//! Presents a Compose project in the canonical form of `docker compose config`: with the long syntax, absolute paths,
//! and only the active services and the definitions that they use.

mod scalars;
mod service;
mod yaml;

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Map, Value, json};

pub use self::yaml::to_yaml;
use crate::ComposeProject;
use crate::load::tree::ComposeYamlNode;

type Object = Map<String, Value>;

/// Converts the paths of the model, which are relative to the project, to host paths.
struct PathResolver<'a> {
    root: &'a Path,
    home: Option<&'a Path>,
}

/// Returns the canonical form of `project`, whose directory is `root`. Fails on a value that has no such form.
pub fn describe(project: &ComposeProject, root: &Path) -> Result<Value, String> {
    let paths = PathResolver {
        root,
        home: project.host.home.as_deref(),
    };
    let mut services = Object::new();
    let declared = project
        .services
        .values()
        .filter(|service| service.pre_start_of().is_none());
    for service in declared.filter(|service| service.is_enabled) {
        if let Some(problem) = service.environment.unread_files.first() {
            return Err(problem.to_line());
        }
        let described = service::describe(service, &paths).map_err(|problem| problem.to_line())?;
        services.insert(service.name.clone(), described.into());
    }
    let mut described = Object::new();
    if let Some(document) = &project.document {
        for section in ["networks", "volumes", "secrets", "configs"] {
            let mut definitions = Object::new();
            for name in used_names(&services, section) {
                let definition = match document.get(section).and_then(|all| all.get(name)) {
                    Some(definition) => definition,
                    None if name == "default" => &ComposeYamlNode::empty_map(&document.location),
                    None => {
                        return Err(format!(
                            "a service uses {name:?}, which is not defined; add it to the top-level `{section}`"
                        ));
                    }
                };
                let default_name = format!("{}_{name}", project.name);
                definitions.insert(
                    name.into(),
                    describe_definition(definition, name, default_name, &paths),
                );
            }
            if !definitions.is_empty() {
                described.insert(section.into(), definitions.into());
            }
        }
        for (key, value) in document.entries().iter().filter(|(key, _)| key.starts_with("x-")) {
            described.insert(key.clone(), scalars::convert(key, value));
        }
    }
    described.insert("name".into(), json!(project.name));
    let (jobs, services): (Object, Object) = services
        .into_iter()
        .partition(|(_, keys)| keys.get("triggers").is_some());
    if !jobs.is_empty() {
        described.insert("jobs".into(), jobs.into());
    }
    described.insert("services".into(), services.into());
    let mut described = Value::from(described);
    escape_dollars(&mut described);
    Ok(described)
}

/// Returns the names under the top-level `section` that the described `services` refer to.
fn used_names<'a>(services: &'a Object, section: &str) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for value in services
        .values()
        .flat_map(|service| [&service[section], &service["build"][section]])
    {
        match value {
            Value::Object(entries) => names.extend(entries.keys().map(String::as_str)),
            Value::Array(entries) => {
                let named = entries
                    .iter()
                    .filter(|entry| section != "volumes" || entry["type"] == "volume");
                names.extend(named.filter_map(|entry| entry["source"].as_str()));
            }
            _ => {}
        }
    }
    names
}

/// Describes the top-level network, volume, secret or config `key`.
fn describe_definition(
    definition: &ComposeYamlNode,
    key: &str,
    default_name: String,
    paths: &PathResolver,
) -> Value {
    let mut described = scalars::convert_entries(definition);
    let legacy_name = definition
        .get("external")
        .and_then(|external| external.get_text("name"));
    let is_external = definition.has_flag("external") || legacy_name.is_some();
    if is_external {
        described.insert("external".into(), true.into());
    }
    let name = if is_external {
        legacy_name.unwrap_or(key).into()
    } else {
        default_name
    };
    described.entry("name").or_insert(name.into());
    if let Some(file) = definition.get_text("file") {
        described.insert("file".into(), paths.absolute(file));
    }
    if definition
        .get("driver_opts")
        .and_then(|options| options.get_text("o"))
        == Some("bind")
        && definition.get_text("driver") == Some("local")
        && let Some(device) = definition
            .get_nested("driver_opts.device")
            .and_then(ComposeYamlNode::text)
    {
        described["driver_opts"]["device"] = paths.absolute(device);
    }
    described.into()
}

impl PathResolver<'_> {
    fn absolute(&self, path: &str) -> Value {
        if path.starts_with('/') || path.contains("://") || path.starts_with("git@") {
            return path.into();
        }
        let joined = match (Path::new(path).strip_prefix("~"), self.home) {
            (Ok(rest), Some(home)) => home.join(rest),
            _ => self.root.join(path),
        };
        sys::path::normalize(&joined).to_string_lossy().into()
    }
}

/// Doubles each `$`, so that the output is a Compose file with the same values.
fn escape_dollars(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(items) => items.iter_mut().for_each(escape_dollars),
        Value::Object(entries) => entries.values_mut().for_each(escape_dollars),
        _ => {}
    }
}
