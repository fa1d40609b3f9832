//! Checks and reports which Compose files and profiles are deployed.

use std::collections::BTreeSet;
use std::path::Path;

use super::deploy_file::ApplicationDeployFile;
use super::plan::PlannedReleaseProcess;
use super::problems::DeploymentProblems;
use super::production_values::ProductionValues;
use crate::config::{ProjectConfig, VaggaProject};
use crate::failure::VaggaError;

/// Returns the Compose files to deploy, or `None` if the project has none. An empty list selects the default files.
pub fn selected_files<'a>(
    project: &'a VaggaProject,
    file: &'a ApplicationDeployFile,
) -> Result<Option<&'a [String]>, VaggaError> {
    let selected = file
        .config
        .compose
        .as_ref()
        .map(|selection| selection.files.as_slice());
    for (index, path) in selected.unwrap_or_default().iter().enumerate() {
        if let Err(failure) = project.resolve_path(Path::new(path)) {
            let error = file.error(&["compose", "files", &index.to_string()], &failure.message);
            return Err(error.with_hint("write the path relative to the project directory"));
        }
    }
    let development = project
        .config
        .compose
        .as_ref()
        .map(|source| source.files.as_slice());
    Ok(selected
        .filter(|files| !files.is_empty())
        .or(development)
        .or(selected))
}

/// Removes the groups `up-PROFILE` among `compose_groups`, so that `up` is deployed, as by `docker compose up`.
pub fn remove_profile_groups(config: &mut ProjectConfig, compose_groups: &BTreeSet<String>) {
    let prerequisites = config
        .commands
        .values()
        .flat_map(|command| command.common().prerequisites.clone());
    let prerequisites: BTreeSet<String> = prerequisites.collect();
    if compose_groups.contains("up") && prerequisites.iter().all(|name| !name.starts_with("up-")) {
        config
            .commands
            .retain(|name, _| name == "up" || !compose_groups.contains(name));
    }
}

/// Prints the services that an inactive profile leaves out, unless the user has made a selection.
pub fn report_inactive_services(values: &ProductionValues, processes: &[PlannedReleaseProcess]) {
    let config = &values.file.config;
    let inactive = values.production.services.iter().filter(|(name, service)| {
        !service.profiles.is_empty()
            && !config.instances.contains_key(*name)
            && !processes
                .iter()
                .any(|process| process.child.is_some_and(|(child, _)| child == *name))
    });
    let names = Vec::from_iter(inactive.map(|(name, _)| name.as_str())).join(", ");
    if !names.is_empty() && config.compose.is_none() && config.group.is_none() {
        common::report!(
            "not deploying {names}; to activate a profile, set `compose: {{profiles: [NAME]}}` in {}",
            values.file.name
        );
    }
}

/// Refuses unknown profiles, and a selection that only the developer's `.env` makes.
pub fn check_selection(
    values: &ProductionValues,
    problems: &mut DeploymentProblems,
) -> Result<(), VaggaError> {
    let file = values.file;
    if let Some(selection) = &file.config.compose {
        let profiles = values
            .production
            .services
            .values()
            .flat_map(|service| &service.profiles);
        let mut known: Vec<&str> = profiles.map(String::as_str).chain(["*"]).collect();
        known.sort_unstable();
        known.dedup();
        for (index, profile) in selection.profiles.iter().enumerate() {
            file.check_name(
                &["compose", "profiles", &index.to_string()],
                "profile",
                profile,
                &known,
            )?;
        }
        return Ok(());
    }
    let (mut names, mut keys) = (Vec::new(), Vec::new());
    for (name, key, separator) in [
        ("COMPOSE_FILE", "files", ':'),
        ("COMPOSE_PROFILES", "profiles", ','),
    ] {
        let is_set =
            values.production.dotenv_values.contains_key(name) || values.host.variables.contains_key(name);
        if let Some(value) = values
            .development
            .dotenv_values
            .get(name)
            .filter(|value| !is_set && !value.is_empty())
        {
            names.push(name);
            keys.push(format!(
                "{key}: {:?}",
                Vec::from_iter(value.split(separator).map(str::trim))
            ));
        }
    }
    if values.has_current_rules() && !names.is_empty() {
        problems.add(
            format!(
                "{} sets {}, but only for development",
                values.development.dotenv_path,
                names.join(" and ")
            ),
            format!(
                "Add this line to {}, or `compose: {{}}` to deploy the defaults:\n  compose: {{{}}}",
                file.name,
                keys.join(", ")
            ),
        );
    }
    Ok(())
}

/// Prints the deployed Compose files if the user might expect other ones.
pub fn report_files(values: &ProductionValues) {
    let deployed = &values.production.compose_files;
    let Some(first) = deployed.first() else { return };
    let dir = Path::new(first).parent().unwrap_or(Path::new(""));
    let entries = values.root.read_dir(Path::new(".").join(dir)).unwrap_or_default();
    let is_alternative = |name: &str| {
        let is_yaml = name.ends_with(".yml") || name.ends_with(".yaml");
        is_yaml
            && (name.starts_with("production.")
                || name.contains("compose") && (name.contains("prod") || name.contains("override")))
    };
    let names = entries
        .iter()
        .filter_map(|entry| entry.name.to_str())
        .filter(|name| is_alternative(name));
    let mut others: Vec<String> = names.map(|name| dir.join(name).display().to_string()).collect();
    others.retain(|path| !deployed.iter().any(|file| Path::new(file).ends_with(path)));
    others.sort();
    if deployed.len() == 1 && others.is_empty() {
        return;
    }
    let mut message = format!("deploying {}", deployed.join(" and "));
    if !others.is_empty() {
        message += &format!(", but not {}", others.join(" or "));
    }
    if values
        .file
        .config
        .compose
        .as_ref()
        .is_none_or(|selection| selection.files.is_empty())
    {
        message += &format!(
            "; to choose the files, set `compose: {{files: [FILE, ...]}}` in {}",
            values.file.name
        );
    }
    common::report!("{message}");
}
