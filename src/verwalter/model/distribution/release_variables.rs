//! Limits on the variables of a release that was signed with a deploy key, which has fewer permissions than
//! an owner key.
//!
//! Schedulers merge a release's variables into the template variables of a role (application). The holder of
//! a deploy key must not control the files that root renders or the commands that root runs. The node that
//! receives an upload therefore rejects forbidden variables, and every node removes them before running its
//! scheduler.
//!
//! A comma cannot be followed later by `: ` or a final colon, because that would add a key to a rendered YAML
//! mapping. A stored release that breaks a limit runs without those variables, and `verwalter status` shows a
//! warning. The same applies to a release whose owner key has been removed from `accept.yaml`.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::ipc::collect_image_names;
use super::manifest::{ReleaseManifest, SignedReleaseManifest, application_of, is_image_name};

/// Variables that a release signed with a deploy key may not set. The scheduler's built-in Lua library, the
/// daemon or the template renderer defines or interprets these variables.
///
/// `timestamp` is not reserved. The function `version.auto` of the Lua library reads it from the release, and
/// the daemon replaces it before rendering.
const RESERVED_VARIABLES: [&str; 10] = [
    "deployment_id",
    "files",
    "full_schedule",
    "node",
    "once_daemons",
    "removed",
    "role",
    "template",
    "version",
    "verwalter_version",
];

/// A reserved variable that is removed without rejecting the upload, because deploy scripts often set it as a label.
pub const IGNORED_VARIABLE: &str = "version";

/// The release variables that map process names to process settings. Templates copy these names and settings
/// into the file that tells lithos which processes to run.
const PROCESS_TABLES: [&str; 2] = ["commands", "daemons"];

/// Returns the variables of `release` that a deploy key may not set, each with the reason.
pub fn violations(release: &SignedReleaseManifest) -> impl Iterator<Item = (&String, String)> {
    let variables = release.manifest.variables.iter();
    variables.filter_map(|(name, value)| Some((name, check(release, name, value).err()?)))
}

/// Returns the variables of `release`, without those that a deploy key may not set (see [`violations`]).
pub fn permitted_variables(release: &SignedReleaseManifest) -> Map<String, Value> {
    let mut variables = release.manifest.variables.clone();
    for name in release.restricted_variables() {
        variables.remove(name);
    }
    variables.insert("image".into(), release.image().name.clone().into());
    variables
}

fn check(release: &SignedReleaseManifest, name: &str, value: &Value) -> Result<(), String> {
    if RESERVED_VARIABLES.contains(&name) {
        return Err("this name is reserved for the scheduler; choose another name".into());
    }
    if name == "image" && value.as_str() != Some(&release.image().name) {
        return Err(format!(
            "it must name the uploaded image, {}; omit this variable or set it to that name",
            release.image().name
        ));
    }
    if PROCESS_TABLES.contains(&name) {
        let processes = value.as_object().ok_or(
            "the value must be a mapping of process names to their settings; set one setting at a time, as \
             in --set daemons/PROCESS/KEY=VALUE",
        )?;
        for (process, settings) in processes {
            check_process(&release.manifest.application, process, settings)?;
        }
    }
    if release.is_typed_variable(name) {
        let mut images = BTreeSet::new();
        collect_image_names(value, &mut images);
        let mut images = images.into_iter().map(Value::from);
        return images.try_for_each(|image| check_strings(&release.manifest, &image));
    }
    check_strings(&release.manifest, &Value::from(name))?;
    check_strings(&release.manifest, value)
}

fn check_process(application: &str, name: &str, settings: &Value) -> Result<(), String> {
    let is_path_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._/@+=~-".contains(&byte);
    let is_plain_path =
        |text: &str| text.bytes().all(is_path_byte) && text.split('/').all(|part| part != "..");
    if name.is_empty() || name.contains('/') || !is_plain_path(name) {
        return Err(format!(
            "{name:?} is not a valid process name; use only letters, digits and ._@+=~-"
        ));
    }
    if settings
        .get("config")
        .is_some_and(|path| !path.as_str().is_some_and(is_plain_path))
    {
        return Err(format!(
            "the `config` setting of process {name} must be a path such as /config/web.yaml; use only \
             letters, digits and ._/@+=~- and no `..` component"
        ));
    }
    let is_own_image = |image: &str| is_image_name(image) && application_of(image) == Some(application);
    if settings
        .get("image")
        .is_some_and(|image| !image.as_str().is_some_and(is_own_image))
    {
        return Err(format!(
            "{name}/image must name a deployed image of {application}; omit this setting to run the \
             uploaded image"
        ));
    }
    Ok(())
}

/// Checks that every string in `value`, including object keys, is allowed in a `manifest` that
/// is signed with a deploy key.
fn check_strings(manifest: &ReleaseManifest, value: &Value) -> Result<(), String> {
    match value {
        // Reject a string that names another application's image. Nodes download, retain and wait for every
        // image whose name appears in an application's variables.
        Value::String(text)
            if is_image_name(text)
                && manifest
                    .image_owners()
                    .all(|owner| application_of(text) != Some(owner)) =>
        {
            Err(format!(
                "{text} is an image of another application; use an image of {}",
                manifest.application
            ))
        }
        Value::String(text) if adds_yaml_key(text) => Err(format!(
            "{text:?} contains a comma and then a colon, which could inject a key into a generated YAML \
             file; remove one of them"
        )),
        Value::Array(items) => items.iter().try_for_each(|item| check_strings(manifest, item)),
        Value::Object(entries) => entries.iter().try_for_each(|(key, entry)| {
            check_strings(manifest, &Value::from(key.as_str()))?;
            check_strings(manifest, entry)
        }),
        _ => Ok(()),
    }
}

/// Returns whether `text` could inject an additional key into a YAML file. This happens if a template inserts
/// `text` into a mapping such as `{key: TEXT}`, and `text` ends the value and starts another entry.
fn adds_yaml_key(text: &str) -> bool {
    text.split_once(',')
        .is_some_and(|(_, rest)| rest.contains(": ") || rest.ends_with(':'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{keys, sample_manifest};

    fn record_with(name: &str, value: Value) -> SignedReleaseManifest {
        let mut manifest = sample_manifest("v7");
        manifest.variables.insert(name.into(), value);
        SignedReleaseManifest::new(manifest, &keys()[0]).unwrap()
    }

    #[test]
    fn control_data_is_reported_and_removed() {
        let reserved = RESERVED_VARIABLES.map(|name| (name, json!("proxy/v1")));
        let others = [
            ("image", json!("shop.000000000000")),
            ("image", json!("../bank")),
            ("daemons", json!("web")),
            ("daemons", json!({"a: b": {}})),
            ("daemons", json!({"web": {"image": "bank.v1"}})),
            ("daemons", json!({"web": {"config": "/../bank.yaml"}})),
            ("commands", json!({"web": {"config": "/web.yaml, kind"}})),
            ("sidecars", json!([{"logs": "bank.3f9a12c4d5e6"}])),
            ("port", json!("80, image: bank")),
            ("environment", json!({"a, image:": "bank"})),
        ];
        for (name, value) in reserved.into_iter().chain(others) {
            let release = record_with(name, value);
            let rejected: Vec<_> = violations(&release).map(|(name, _)| name).collect();
            assert_eq!(rejected, [name], "{:?}", release.manifest.variables);
            assert_eq!(permitted_variables(&release), sample_manifest("v7").variables);
        }
    }

    #[test]
    fn ordinary_variables_are_kept() {
        for (name, value) in [
            ("commit", json!("3f9a12c4d5e6+changes")),
            ("note", json!("fix: cart, checkout")),
            ("backends", json!("alpha:80,beta:80")),
            ("timestamp", json!("1900000000")),
            ("persistent", json!({"db": "/data"})),
            (
                "daemons",
                json!({"web": {"config": "/config/run-web.yaml", "image": "shop.3f9a12c4d5e6"}}),
            ),
        ] {
            let release = record_with(name, value);
            assert_eq!(violations(&release).next(), None);
        }
    }
}
