//! The `deploy` command, which uploads an image or configuration to the cluster, and the `images` command,
//! which lists the images on each node.

use std::path::Path;

use common::application::command_data::ReleaseFile;
use common::application::deploy_arguments::{CONFIGURATION_ONLY, DeployArguments, IMAGES_ONLY, RELEASE_ONLY};
use common::cli::GivenOptions;
use common::cli::columns::table;
use common::config::number;
use serde_json::{Map, Value};
use verwalter_model::api::{DeployedImage, DeployedImages};
use verwalter_model::distribution::ipc::ImageRetentionReason;
use verwalter_model::distribution::manifest::{CONFIGURATION, application_of, is_application_name};
use verwalter_model::distribution::release::Release;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::{VerwalterClient, print_value};
use crate::app::rehearsal;
use crate::app::target::ApplicationTarget;
use crate::deploy::{DeployOptions, rollout_timeout};
use crate::inventory;

/// Lowest accepted value of `--rate`.
const MIN_RATE_BYTES_PER_SEC: i64 = 10_000;

fn read_release_file(file: &Path) -> Result<ReleaseFile, String> {
    let path = file.display();
    let bytes = std::fs::read(file).map_err(|e| format!("cannot read the release file {path}: {e}"))?;
    match serde_json::from_slice::<ReleaseFile>(&bytes) {
        Ok(file) if file.images.is_empty() => {
            Err(format!("{path}: `images` is empty; list at least one image"))
        }
        Ok(file) => match file
            .base_images
            .keys()
            .find(|key| !file.images.contains_key(*key))
        {
            Some(key) => Err(format!(
                "{path}: `base_images` has the unknown key {key:?}; use a key of `images`"
            )),
            None => Ok(file),
        },
        Err(e) => Err(format!(
            "{path}: invalid release file: {e}; expected a JSON object with `images` and `variables`"
        )),
    }
}

/// Uploads an image or configuration.
pub fn deploy(arguments: DeployArguments, given: &GivenOptions) -> CommandResult {
    let mut deployment = parse_deployment(&arguments, given).map_err(|problem| {
        let failure = CommandFailure::usage(problem);
        if given.is_empty() {
            failure.with_next_step("to deploy a project, run `vagga deploy --on APP` in its directory")
        } else {
            failure
        }
    })?;
    if let Some(path) = &arguments.release {
        let mut file = read_release_file(path)?;
        file.variables.append(&mut deployment.release.variables);
        deployment.release = file;
    }
    let parent = deployment.release.copy_of.as_ref();
    if arguments.steps.keeps_data && parent.is_none() {
        return Err(CommandFailure::usage(
            "--keep-data applies only to a copy; other applications always keep their data",
        ));
    }
    let access = arguments.access;
    deployment.connection = inventory::connect(
        &access.destinations,
        &deployment.key,
        access.known_hosts.as_deref(),
    )?;
    let Some(parent) = parent.filter(|_| !deployment.is_dry_run) else {
        return deployment.run();
    };
    let target = ApplicationTarget {
        application: deployment.application.clone(),
        connection: deployment.connection.clone(),
        known_hosts: access.known_hosts,
        key_file: deployment.key.clone(),
    };
    rehearsal::deploy(target, parent, &deployment, arguments.steps.keeps_data)
}

/// Checks that the options fit what is deployed: an image, a release or the configuration.
fn check_combination(arguments: &DeployArguments, given: &GivenOptions) -> Result<(), String> {
    let has_release = arguments.release.is_some();
    let refuse = |tag| match given.find::<DeployArguments>(tag) {
        Some(option) => Err(format!("{} requires {tag}", option.long_name())),
        None => Ok(()),
    };
    match (&arguments.path, has_release) {
        (None, false) => return Err("PATH or --release FILE is required".into()),
        (Some(_), false) => refuse(RELEASE_ONLY)?,
        (None, true) if !arguments.is_configuration => {}
        (_, true) => return Err("--release cannot be used with PATH or --configuration".into()),
    }
    if arguments.json && !(has_release && arguments.dry_run) {
        return Err("--json requires --release and --dry-run".into());
    }
    match arguments.is_configuration {
        true if given.find::<DeployArguments>(IMAGES_ONLY).is_some() => Err(
            "--application, --version, --set and --sign-key apply only to images and cannot be used \
             with --configuration"
                .into(),
        ),
        true => Ok(()),
        false if !has_release && arguments.dry_run => {
            Err("--dry-run requires --configuration or --release".into())
        }
        false => refuse(CONFIGURATION_ONLY),
    }
}

/// An error message describes incorrect usage.
fn parse_deployment(arguments: &DeployArguments, given: &GivenOptions) -> Result<DeployOptions, String> {
    check_combination(arguments, given)?;
    let application = match &arguments.application {
        Some(name) => name,
        None if arguments.is_configuration => CONFIGURATION,
        None => return Err("--application NAME or --configuration is required".into()),
    };
    if !is_application_name(application) && !arguments.is_configuration {
        return Err(format!(
            "--application {application}: invalid application name; use up to 64 lowercase letters, digits, \
             `_`, `.` and `-`, starting with a letter or digit"
        ));
    }
    if arguments.access.destinations.is_empty() {
        return Err("--to ADDRESS is required".into());
    }
    let mut variables = Map::new();
    for text in &arguments.variables {
        set_variable(&mut variables, text).ok_or(format!(
            "--set {text}: expected NAME=VALUE, or NAME/NAME=VALUE for a nested variable"
        ))?;
    }
    let release = Release {
        skips_jobs: arguments.steps.skips_jobs,
        skips_backup: arguments.steps.skips_backup,
        downgrades_data_stores: arguments.steps.downgrades_data_stores,
        ..Release::default()
    };
    variables.extend(release.encode());
    let rate = arguments.upload.rate.as_ref().map(|text| {
        let rate = number::parse(text)
            .ok()
            .filter(|rate| *rate >= MIN_RATE_BYTES_PER_SEC);
        rate.map(i64::unsigned_abs).ok_or(format!(
            "--rate {text}: expected bytes per second, such as 2M; the minimum is 10k"
        ))
    });
    Ok(DeployOptions {
        path: arguments.path.clone().unwrap_or_default(),
        release: ReleaseFile {
            variables,
            ..ReleaseFile::default()
        },
        removed_applications: arguments.removed_applications.iter().cloned().collect(),
        detached_volumes: arguments.detached_volumes.iter().cloned().collect(),
        added_keys: arguments.added_keys.iter().cloned().collect(),
        application: application.into(),
        key: arguments.access.key.clone().ok_or("--key FILE is required")?,
        sign_key: arguments.upload.sign_key.clone(),
        version: arguments.upload.version.clone(),
        wait: rollout_timeout(arguments.upload.wait.as_deref())?,
        rate: rate.transpose()?,
        is_json: arguments.json,
        is_verbose: arguments.verbose,
        is_dry_run: arguments.dry_run,
        is_forced: arguments.force,
        is_partial: arguments.partial,
        ..DeployOptions::default()
    })
}

/// Sets a variable from `NAME=VALUE`. Slashes in the name create nested objects, as in
/// `daemons/web/config=TEXT`.
fn set_variable(mut variables: &mut Map<String, Value>, text: &str) -> Option<()> {
    let (path, value) = text.split_once('=')?;
    let mut names: Vec<&str> = path.split('/').collect();
    let last = names.pop().filter(|last| !last.is_empty())?;
    for name in names {
        variables = variables
            .entry(name)
            .or_insert(Map::new().into())
            .as_object_mut()?;
    }
    variables.insert(last.into(), value.into());
    Some(())
}

/// Lists the deployed images and each node's transfer progress, optionally for one application only.
pub fn print_images(client: &mut VerwalterClient, application: Option<&str>, is_json: bool) -> CommandResult {
    let mut images: DeployedImages = client.fetch()?;
    images.retain(|name, _| application.is_none() || application_of(name) == application);
    print_value(is_json, &images, &images_text(&images))
}

/// Formats a table of the images that at least one node has fully or partly received.
fn images_text(images: &DeployedImages) -> String {
    let part = |(node, part): (&String, &f64)| match part {
        1.0.. => node.clone(),
        part => format!("{node} ({} %)", (part * 100.0) as u64),
    };
    let mut lines = Vec::new();
    for (name, DeployedImage { nodes, details }) in images {
        let nodes = Vec::from_iter(nodes.iter().flatten().map(part)).join(", ");
        let retention = details.retention.map_or("", ImageRetentionReason::label);
        if !nodes.is_empty() {
            lines.push([name, &details.version, &details.by, &nodes, retention].map(sanitize_for_terminal));
        }
    }
    lines.sort_by_key(|[name, version, ..]| (application_of(name).map(String::from), version.clone()));
    if lines.is_empty() {
        return "No deployed images were found on the reachable nodes.\n".into();
    }
    lines.insert(
        0,
        ["IMAGE", "VERSION", "DEPLOYED BY", "NODES", "RETAINED HERE"].map(String::from),
    );
    table(&lines)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn slashes_create_nested_variables() {
        let mut variables = Map::new();
        for text in ["a=b=c", "daemons/web/config=/x.yaml", "daemons/mail/config="] {
            set_variable(&mut variables, text).unwrap();
        }
        assert_eq!(
            json!(variables),
            json!({"a": "b=c", "daemons": {"web": {"config": "/x.yaml"}, "mail": {"config": ""}}})
        );
        for text in ["a", "=b", "a/b=c", "daemons/=c"] {
            assert_eq!(set_variable(&mut variables, text), None, "{text}");
        }
    }

    #[test]
    fn image_table_lists_nodes_and_progress() {
        let images = json!({
            "shop.1": {"machines": {"beta": 0.6, "alpha": 1.0}, "version": "v1", "by": "ci", "kept": "it ran well"},
            "shop.2": {"machines": {}},
        });
        let text = images_text(&serde_json::from_value(images).unwrap());
        assert_eq!(
            text.lines().skip(1).collect::<Vec<_>>(),
            ["shop.1  v1       ci           alpha, beta (60 %)  last known good"]
        );
        assert!(images_text(&DeployedImages::new()).starts_with("No deployed images"));
    }
}
