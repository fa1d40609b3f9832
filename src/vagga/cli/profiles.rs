//! Applies Compose's profiles to the commands that start services.

use std::borrow::Cow;

use vagga_base::failure::{VaggaError, exit};
use vagga_project::config::VaggaProject;
use vagga_run::keep_running::group_config;
use vagga_run::setup::service_record::COMPOSE_GROUP;

use super::prerequisites::{self, ProjectCommandInvocation, selected_services};

/// Returns the project with only the Compose services that are active or that `tasks` name. `typed_names` has the
/// names of the requested commands before their aliases were resolved.
pub fn select<'a>(
    project: &'a VaggaProject,
    tasks: &[ProjectCommandInvocation],
    typed_names: &[String],
) -> Result<Cow<'a, VaggaProject>, VaggaError> {
    let task = tasks.iter().find(|task| project.is_compose_group(&task.name));
    let Some(arguments) = task.map(|task| &task.arguments) else {
        return Ok(Cow::Borrowed(project));
    };
    let mut commands = Vec::from_iter(typed_names.iter().map(String::as_str));
    for task in tasks {
        let command = project.config.commands.get(&task.name).into_iter();
        commands.extend(command.flat_map(|command| prerequisites::prerequisites(command, &task.arguments)));
    }
    commands.retain(|name| {
        project
            .config
            .command(name)
            .is_some_and(|(name, _)| name == COMPOSE_GROUP)
    });
    let selected = project.without_inactive_services(&|service| {
        arguments.only.iter().any(|name| name == service)
            || commands
                .iter()
                .any(|command| project.includes_by_default(command, service))
    });
    let group = group_config(&selected, COMPOSE_GROUP)?;
    let hint = "name the service, or put `--profile NAME` before the command";
    if group.children.is_empty() {
        return Err(VaggaError::new("every service has an inactive profile").with_hint(hint));
    }
    if let Some(name) = arguments
        .up
        .exit_code_from
        .as_ref()
        .filter(|name| !group.children.contains_key(*name))
    {
        return Err(
            VaggaError::usage(format!("--exit-code-from: {name} has an inactive profile")).with_hint(hint),
        );
    }
    if !arguments.up.no_deps {
        for (service, _) in selected_services(group, arguments) {
            check_dependencies(project, service)?;
        }
    }
    Ok(selected)
}

/// Fails if the Compose service `name` requires a service that none of its profiles activates.
pub fn check_dependencies(project: &VaggaProject, name: &str) -> Result<(), VaggaError> {
    let services = &project.compose.services;
    let Some(service) = services.get(name) else {
        return Ok(());
    };
    let required = service
        .dependencies
        .iter()
        .filter(|dependency| dependency.is_required);
    let mut others = required.filter_map(|dependency| services.get(&dependency.service));
    match others.find(|other| !service.activates(other)) {
        None => Ok(()),
        Some(other) => Err(VaggaError::new(format!(
            "{name} depends on {}, whose profile is not active",
            other.name
        ))
        .with_exit(exit::CONFIG)
        .with_hint(format!(
            "put `--profile {}` before the command, or set `required: false` in `depends_on`",
            other.profiles.first().map_or("", String::as_str)
        ))),
    }
}
