//! Names the shell variables that Docker Compose would use, but that a deployment does not read.

use std::collections::{BTreeMap, BTreeSet};

use vagga_compose::model::usage::VariableNeed;
use vagga_project::config::VaggaProject;

use super::production_values::ProductionValues;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::registry_images::registry_images;

/// Refuses the variables that select an image, and warns about the others. No message contains a value.
pub fn check(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let file = values.file;
    let mut withheld = BTreeMap::new();
    for usage in processes.iter().flat_map(|process| values.uses(process)) {
        let name = &usage.reference.name;
        // `${PWD}` is always the project directory.
        if matches!(usage.need, VariableNeed::HostPort | VariableNeed::Never)
            || name == "PWD"
            || file.overridden.contains(name)
        {
            continue;
        }
        let value = values.checkout.shell_variable(name).unwrap_or_default();
        if !value.is_empty() && !values.are_equal(&value, &usage.reference.text) {
            withheld.entry(name).or_insert((&usage.location, value));
        }
    }
    for (name, (location, value)) in withheld {
        let problem = format!("{location}: a deployment does not read {name} from your shell");
        let option = format!("-E {name}=\"${name}\"");
        if selects_image(values, project, processes, name, &value) {
            problems.add(
                format!("{problem}, and that value selects another image."),
                format!(
                    "To deploy that image, pass `{option}`, or set {name} under `environ` in {}.\n\
                     Otherwise, unset the variable.",
                    file.name
                ),
            );
        } else if values.is_credential(name, &value) || file.config.secrets.contains_key(name) {
            values.notes.warn(format!(
                "{problem}; to set it, run `{}`",
                file.secret_command(name)
            ));
        } else {
            values
                .notes
                .warn(format!("{problem}; to use that value, pass `{option}`"));
        }
    }
    if file.config.compose.is_none() && !values.production.files.is_empty() {
        for (name, key) in [("COMPOSE_FILE", "files"), ("COMPOSE_PROFILES", "profiles")] {
            let value = values.checkout.shell_variable(name).unwrap_or_default();
            if !value.is_empty() && !file.config.environ.contains_key(name) {
                values.notes.warn(format!(
                    "a deployment does not read {name} from your shell; set `compose: {{{key}: [...]}}` in {}",
                    file.name
                ));
            }
        }
    }
    for (name, value) in &file.config.environ {
        if file.overridden.contains(name) && values.is_credential(name, value) {
            values.notes.warn(format!(
                "-E {name}: the release stores this value unencrypted; for a secret, run `{}`",
                file.secret_command(name)
            ));
        }
    }
}

/// Returns whether the variable `name` is part of a deployed `image`, or reaches `FROM` as a build argument.
fn selects_image(
    values: &ProductionValues,
    project: &VaggaProject,
    processes: &[PlannedReleaseProcess],
    name: &str,
    value: &str,
) -> bool {
    let mut is_in_build = false;
    for service in processes.iter().filter_map(PlannedReleaseProcess::declared) {
        for usage in service.uses.iter().filter(|usage| usage.reference.name == name) {
            // With `build`, `image` only names the result.
            let mut services = values.production.services.values();
            if usage.key == "image"
                && !services.any(|other| other.build.is_some() && other.image == service.image)
            {
                return true;
            }
            is_in_build |= usage.key == "build";
        }
    }
    if !is_in_build {
        return false;
    }
    let references = |project: &VaggaProject| {
        let containers = project.config.containers.keys();
        BTreeSet::from_iter(containers.flat_map(|container| registry_images(project, container).into_keys()))
    };
    let mut host = values.host.clone();
    host.variables.insert(name.into(), value.into());
    let compose = values.checkout.load_compose(&values.production.files, host);
    let other = compose.and_then(|compose| values.checkout.load_project_with(compose));
    other.is_ok_and(|other| references(&other) != references(project))
}
