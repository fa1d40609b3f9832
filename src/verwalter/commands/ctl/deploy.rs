//! The `deploy` command, which uploads an image or configuration to the cluster, and the `images` command,
//! which lists the images on each node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::application::pulled_images::CheckoutFindings;
use common::cli::ParsedArgs;
use common::cli::columns::table;
use common::config::number;
use serde_derive::Deserialize;
use serde_json::{Map, Value};
use verwalter_model::api::{DeployedImage, DeployedImages};
use verwalter_model::distribution::ipc::ImageRetentionReason;
use verwalter_model::distribution::manifest::{CONFIGURATION, application_of, is_application_name};
use verwalter_model::distribution::release::Release;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_model::ssh::rehearsal::RehearsalExceptions;

use super::{VerwalterClient, print_value};
use super::flags::VerwalterCtlOption;
use crate::app::rehearsal;
use crate::app::target::ApplicationTarget;
use crate::deploy::{DeployOptions, LocalBaseImage, rollout_timeout};
use crate::inventory;
use crate::transport::ClusterConnection;

/// Lowest accepted value of `--rate`.
const MIN_RATE_BYTES_PER_SEC: i64 = 10_000;

/// The content of the file that `--release` names.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DeployReleaseFile {
    /// The path of each image, by the key that the processes use for it.
    images: BTreeMap<String, PathBuf>,
    /// The base image of an image, by the same key.
    #[serde(default)]
    base_images: BTreeMap<String, LocalBaseImage>,
    #[serde(default)]
    variables: Map<String, Value>,
    #[serde(default)]
    plan: CheckoutFindings,
    /// The parent, if the application is a copy.
    #[serde(default)]
    copy_of: Option<String>,
    #[serde(default)]
    rehearsal_exceptions: RehearsalExceptions,
    #[serde(default)]
    has_copy_values: bool,
}

fn read_release_file(path: &str) -> Result<DeployReleaseFile, String> {
    let bytes = std::fs::read(path).map_err(|e| format!("cannot read the release file {path}: {e}"))?;
    match serde_json::from_slice::<DeployReleaseFile>(&bytes) {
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
pub fn deploy(parsed: &ParsedArgs<VerwalterCtlOption>, path: Option<&str>) -> CommandResult {
    let mut deployment = parse_deployment(parsed, path).map_err(|problem| {
        let failure = CommandFailure::usage(problem);
        if parsed.options.is_empty() {
            failure.with_next_step("to deploy a project, run `vagga deploy --on APP` in its directory")
        } else {
            failure
        }
    })?;
    let mut exceptions = RehearsalExceptions::new();
    let mut has_copy_values = false;
    if let Some(path) = parsed.last(VerwalterCtlOption::Release) {
        let mut file = read_release_file(path)?;
        file.variables.append(&mut deployment.variables);
        (deployment.release_images, deployment.variables) = (file.images, file.variables);
        (deployment.base_images, deployment.findings) = (file.base_images, file.plan);
        (deployment.copy_of, exceptions) = (file.copy_of, file.rehearsal_exceptions);
        has_copy_values = file.has_copy_values;
    }
    let keeps_data = parsed.has(VerwalterCtlOption::KeepData);
    if keeps_data && deployment.copy_of.is_none() {
        return Err(CommandFailure::usage(
            "--keep-data applies only to a copy; other applications always keep their data",
        ));
    }
    deployment.connection = inventory::connect(
        &parsed.values(VerwalterCtlOption::To),
        &deployment.key,
        parsed.last(VerwalterCtlOption::KnownHosts).map(AsRef::as_ref),
    )?;
    deployment.addresses = deployment.connection.addresses();
    let Some(parent) = deployment.copy_of.as_ref().filter(|_| !deployment.is_dry_run) else {
        return deployment.run();
    };
    let target = ApplicationTarget {
        application: deployment.application.clone(),
        connection: deployment.connection.clone(),
        known_hosts: parsed.last(VerwalterCtlOption::KnownHosts).map(Into::into),
        key_file: deployment.key.clone(),
    };
    rehearsal::deploy(
        target,
        parent,
        &deployment,
        keeps_data,
        &exceptions,
        has_copy_values,
    )
}

/// Builds the options of the `deploy` command from the command line. An error message describes incorrect
/// usage.
fn parse_deployment(
    parsed: &ParsedArgs<VerwalterCtlOption>,
    path: Option<&str>,
) -> Result<DeployOptions, String> {
    let required = |opt, name: &str| parsed.last(opt).ok_or(format!("{name} is required"));
    match (path, parsed.has(VerwalterCtlOption::Release)) {
        (None, false) => return Err("PATH or --release FILE is required".into()),
        (_, true) if path.is_some() || parsed.has(VerwalterCtlOption::Configuration) => {
            return Err("--release cannot be used with PATH or --configuration".into());
        }
        (_, false) if parsed.has(VerwalterCtlOption::DetachVolume) => {
            return Err("--detach-volume requires --release".into());
        }
        (_, false) if parsed.has(VerwalterCtlOption::SkipJobs) => {
            return Err("--skip-jobs requires --release".into());
        }
        (_, false) if parsed.has(VerwalterCtlOption::NoBackup) => {
            return Err("--no-backup requires --release".into());
        }
        (_, false) if parsed.has(VerwalterCtlOption::Downgrade) => {
            return Err("--downgrade-data-stores requires --release".into());
        }
        (_, has_release)
            if parsed.has(VerwalterCtlOption::Json)
                && !(has_release && parsed.has(VerwalterCtlOption::DryRun)) =>
        {
            return Err("--json requires --release and --dry-run".into());
        }
        _ => {}
    }
    let image_options = [
        VerwalterCtlOption::Application,
        VerwalterCtlOption::Version,
        VerwalterCtlOption::Set,
        VerwalterCtlOption::SignKey,
    ];
    let application = match parsed.has(VerwalterCtlOption::Configuration) {
        true if image_options.into_iter().any(|opt| parsed.has(opt)) => {
            return Err(
                "--application, --version, --set and --sign-key apply only to images and cannot be used \
                 with --configuration"
                    .into(),
            );
        }
        true => CONFIGURATION,
        false if path.is_some() && parsed.has(VerwalterCtlOption::DryRun) => {
            return Err("--dry-run requires --configuration or --release".into());
        }
        false if parsed.has(VerwalterCtlOption::Partial) => {
            return Err("--partial requires --configuration".into());
        }
        false if parsed.has(VerwalterCtlOption::Force) => {
            return Err("--force requires --configuration".into());
        }
        false if parsed.has(VerwalterCtlOption::AddKey) => {
            return Err("--add-key requires --configuration".into());
        }
        false if parsed.has(VerwalterCtlOption::Remove) => {
            return Err("--remove requires --configuration".into());
        }
        false => required(
            VerwalterCtlOption::Application,
            "--application NAME or --configuration",
        )?,
    };
    if !is_application_name(application) && !parsed.has(VerwalterCtlOption::Configuration) {
        return Err(format!(
            "--application {application}: invalid application name; use up to 64 lowercase letters, digits, \
             `_`, `.` and `-`, starting with a letter or digit"
        ));
    }
    required(VerwalterCtlOption::To, "--to ADDRESS")?;
    let mut variables = Map::new();
    for text in parsed.values(VerwalterCtlOption::Set) {
        set_variable(&mut variables, &text).ok_or(format!(
            "--set {text}: expected NAME=VALUE, or NAME/NAME=VALUE for a nested variable"
        ))?;
    }
    let release = Release {
        skips_jobs: parsed.has(VerwalterCtlOption::SkipJobs),
        skips_backup: parsed.has(VerwalterCtlOption::NoBackup),
        downgrades_data_stores: parsed.has(VerwalterCtlOption::Downgrade),
        ..Release::default()
    };
    variables.extend(release.encode());
    let rate = parsed.last(VerwalterCtlOption::Rate).map(|text| {
        let rate = number::parse(text)
            .ok()
            .filter(|rate| *rate >= MIN_RATE_BYTES_PER_SEC);
        rate.map(i64::unsigned_abs).ok_or(format!(
            "--rate {text}: expected bytes per second, such as 2M; the minimum is 10k"
        ))
    });
    Ok(DeployOptions {
        restores_secrets: false,
        findings: CheckoutFindings::default(),
        path: path.unwrap_or_default().into(),
        release_images: BTreeMap::new(),
        base_images: BTreeMap::new(),
        removed_applications: parsed.values(VerwalterCtlOption::Remove).into_iter().collect(),
        detached_volumes: parsed
            .values(VerwalterCtlOption::DetachVolume)
            .into_iter()
            .collect(),
        added_keys: parsed.values(VerwalterCtlOption::AddKey).into_iter().collect(),
        application: application.into(),
        copy_of: None,
        addresses: Vec::new(),
        connection: ClusterConnection::default(),
        key: required(VerwalterCtlOption::Key, "--key FILE")?.into(),
        sign_key: parsed.last(VerwalterCtlOption::SignKey).map(Into::into),
        version: parsed.last(VerwalterCtlOption::Version).map(String::from),
        variables,
        wait: rollout_timeout(parsed.last(VerwalterCtlOption::Wait))?,
        rate: rate.transpose()?,
        is_json: parsed.has(VerwalterCtlOption::Json),
        is_quiet: false,
        is_verbose: parsed.has(VerwalterCtlOption::Verbose),
        is_dry_run: parsed.has(VerwalterCtlOption::DryRun),
        is_forced: parsed.has(VerwalterCtlOption::Force),
        restarted_application: None,
        is_partial: parsed.has(VerwalterCtlOption::Partial),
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
