//! Checks and reports which Compose files and profiles are deployed.

use std::path::Path;

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::facts::CheckoutFacts;
use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::question::{AnswerChoice, AnswerStep, QuestionStage};
use super::values::production_values::ProductionValues;
use crate::deploy_file::ApplicationDeployFile;

/// Returns the Compose files to deploy, or `None` if the project has none. An empty list selects the default files.
pub fn selected_files<'a>(
    project: &'a VaggaProject,
    file: &'a ApplicationDeployFile,
    checkout: &dyn CheckoutFacts,
) -> Result<Option<&'a [String]>, VaggaError> {
    let selected = file
        .config
        .compose
        .as_ref()
        .map(|selection| selection.files.as_slice());
    for (index, path) in selected.unwrap_or_default().iter().enumerate() {
        if let Err(failure) = checkout.resolve(Path::new(path)) {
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

/// Returns the Compose file whose settings take precedence. Only the default files include an override file.
pub fn editable_file(values: &ProductionValues) -> String {
    let is_default = matches!(
        selected_files(values.project, values.file, values.checkout),
        Ok(Some([]))
    ) && !values.host.variables.contains_key("COMPOSE_FILE")
        && !values.production.dotenv_values.contains_key("COMPOSE_FILE");
    match values.production.files.last() {
        Some(last) if !is_default => last.clone(),
        _ => values.checkout.override_file_name(),
    }
}

/// Names the services that an inactive profile leaves out, unless the user has made a selection.
pub fn report_inactive_services(values: &ProductionValues, processes: &[PlannedReleaseProcess]) {
    let config = &values.file.config;
    let inactive = values.production.services.iter().filter(|(name, service)| {
        !service.profiles.is_empty()
            && service.pre_start_of().is_none()
            && !config.instances.contains_key(*name)
            && !processes
                .iter()
                .any(|process| process.child.as_ref() == Some(*name))
    });
    let names = Vec::from_iter(inactive.map(|(name, _)| name.as_str())).join(", ");
    if !names.is_empty() && config.compose.is_none() && config.group.is_none() {
        values.notes.info(format!(
            "not deploying {names}; to activate a profile, set `compose: {{profiles: [NAME]}}` in {}",
            values.file.name
        ));
    }
}

/// Names the untracked files that `project` leaves out, and the images that it pulls for lack of a build context.
pub fn report_inputs(values: &ProductionValues, project: &VaggaProject) {
    for text in &project.compose.warnings {
        values.notes.info(text);
    }
}

/// Makes the developer's `.env` need a production version if it activates profiles.
pub fn select_profiles(values: &mut ProductionValues, is_first_release: bool) {
    const NAME: &str = "COMPOSE_PROFILES";
    let (file, path) = (values.file, &values.production.dotenv_path);
    let production = values.production.dotenv_values.get(NAME);
    let listed = file.config.compose.as_ref().map(|selection| &selection.profiles);
    if let Some((listed, value)) = listed.filter(|listed| !listed.is_empty()).zip(production)
        && file.config.env_files.contains_key(path)
        && *value != listed.join(",")
    {
        values.notes.info(format!(
            "`compose: profiles` in {} takes precedence over {NAME} in {path}; remove one of them",
            file.name
        ));
    }
    // `compose: {}` selects no profiles on purpose. So does any `compose` of an application that already runs.
    let is_decided = file.config.compose.as_ref().is_some_and(|selection| {
        !is_first_release || selection.files.is_empty() || !selection.profiles.is_empty()
    });
    let is_set = production.is_some() || values.host.variables.contains_key(NAME);
    let development = values.development.dotenv_values.get(NAME);
    let Some(profiles) = development.filter(|value| !value.is_empty() && !is_set && !is_decided) else {
        return;
    };
    if file.config.env_files.contains_key(path) {
        values
            .notes
            .info(format!("{path} sets {NAME}, but its production version does not"));
    } else {
        values.host.variables.insert(NAME.into(), profiles.clone());
        values.awaits_profiles = true;
    }
}

/// Refuses unknown profiles, and Compose files that only the developer's `.env` selects.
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
    const NAME: &str = "COMPOSE_FILE";
    let is_set =
        values.production.dotenv_values.contains_key(NAME) || values.host.variables.contains_key(NAME);
    let development = values.development.dotenv_values.get(NAME);
    if let Some(value) = development.filter(|value| !is_set && !value.is_empty()) {
        let files = Vec::from_iter(value.split(':').map(|item| item.trim().to_owned()));
        let problem = format!(
            "{} sets {NAME}, but only for development",
            values.development.dotenv_path
        );
        let hint = format!(
            "Add this line to {}, or `compose: {{}}` to deploy the defaults:\n  compose: {{files: {files:?}}}",
            file.name
        );
        let choices = vec![
            AnswerChoice::new(
                "same",
                format!("deploy {}", files.join(" and ")),
                [AnswerStep::SetComposeFiles(files)],
            ),
            AnswerChoice::new(
                "defaults",
                "deploy the default files",
                [AnswerStep::SetComposeFiles(Vec::new())],
            ),
        ];
        problems.ask(QuestionStage::Selection, &problem, AnswerStep::Choose(choices));
        problems.add(problem, hint);
    }
    Ok(())
}

/// Asks a new application which files it deploys. An override file usually has development settings, so it needs
/// a decision even without a terminal.
pub fn check_files(values: &ProductionValues, problems: &mut DeploymentProblems) {
    let deployed = &values.production.files;
    let is_default = matches!(
        selected_files(values.project, values.file, values.checkout),
        Ok(Some([]))
    );
    let (Some(main), true) = (deployed.first(), is_default) else {
        return;
    };
    let override_file = deployed
        .iter()
        .find(|file| **file == values.checkout.override_file_name());
    let mut selections = vec![deployed.clone()];
    if let Some(name) = override_file {
        selections.insert(0, deployed.iter().filter(|file| *file != name).cloned().collect());
        let lines = String::from_iter(
            selections
                .iter()
                .map(|files| format!("\n  compose: {{files: [{}]}}", files.join(", "))),
        );
        problems.add(
            format!("git tracks {name}, which usually has development settings."),
            format!("Add one of these lines to {}:{lines}", values.file.name),
        );
    }
    for other in alternative_files(values)
        .into_iter()
        .filter(|file| !values.host.is_private(file))
    {
        let is_valid = |files: &Vec<String>| {
            let compose = values.checkout.load_compose(files, values.host.clone());
            compose.is_ok_and(|compose| compose.check_runnable().is_ok())
        };
        selections.extend(
            [vec![main.clone(), other.clone()], vec![other]]
                .into_iter()
                .filter(is_valid),
        );
    }
    if selections.len() > 1 {
        let choices = selections.into_iter().map(|files| {
            let has_override = override_file.is_some_and(|name| files.contains(name));
            let description = if has_override {
                "an override file usually has development settings"
            } else {
                ""
            };
            AnswerChoice::new(
                &files.join(" + "),
                description,
                [AnswerStep::SetComposeFiles(files)],
            )
        });
        problems.ask(
            QuestionStage::Selection,
            "Which Compose files describe production?",
            AnswerStep::Choose(choices.collect()),
        );
    }
}

/// Returns the production and override files that are not deployed.
fn alternative_files(values: &ProductionValues) -> Vec<String> {
    let deployed = &values.production.files;
    let Some(first) = deployed.first() else {
        return Vec::new();
    };
    let dir = Path::new(first).parent().unwrap_or(Path::new(""));
    let entries = values.checkout.list_dir(dir).unwrap_or_default();
    let is_alternative = |name: &str| {
        let is_yaml = name.ends_with(".yml") || name.ends_with(".yaml");
        is_yaml
            && (name.starts_with("production.")
                || name.contains("compose") && (name.contains("prod") || name.contains("override")))
    };
    let names = entries
        .iter()
        .filter_map(|entry| entry.to_str())
        .filter(|name| is_alternative(name));
    let mut others: Vec<String> = names.map(|name| dir.join(name).display().to_string()).collect();
    others.retain(|path| !deployed.iter().any(|file| Path::new(file).ends_with(path)));
    others.sort();
    others
}

/// Names the deployed Compose files if the user might expect other ones.
pub fn report_files(values: &ProductionValues) {
    let deployed = &values.production.files;
    if !values.host.default_dir.is_empty() {
        values.notes.info(format!(
            "a build needs the whole repository, so {} and all paths below are relative to its root",
            values.file.name
        ));
    }
    let others = alternative_files(values);
    if deployed.len() <= 1 && others.is_empty() {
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
    values.notes.info(message);
}
