//! Refuses the shell variables that Docker Compose would use, but that a deployment does not read.

use std::collections::{BTreeMap, BTreeSet};

use vagga_compose::model::usage::VariableNeed;
use vagga_compose::variables::VariableReference;

use super::production_values::ProductionValues;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use common::secrets::credential_names::is_credential;

/// Refuses the variables whose value in the shell differs from that in production. No message contains a value.
pub fn check(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let file = values.file;
    for (name, variable) in find_withheld(values, processes) {
        let value = values.checkout.shell_variable(name).unwrap_or_default();
        let problem = format!(
            "{}: a deployment does not read {name} from your shell.",
            variable.location
        );
        // An import has already expanded the references of an untracked `.env`, so only their results can be set.
        let (setting, option) = match variable.affected.first() {
            Some(result) if !values.production.refers_to(name) => (*result, format!("-E {result}=VALUE")),
            _ => (name, format!("-E {name}=\"${name}\"")),
        };
        let fix = match is_credential(name, &value) || file.config.secrets.contains_key(name) {
            true if values.production.needs_clear_text(setting) => format!(
                "To use that value, set {setting} under `environ` in {}. It cannot be encrypted.",
                file.name
            ),
            true => format!(
                "To use that value, enter it with `{}`.",
                file.secret_command(setting)
            ),
            false => format!(
                "To use that value, pass `{option}`, or set {setting} under `environ` in {}.",
                file.name
            ),
        };
        problems.ask_to_accept(file, [format!("shell-variable:{name}")], problem, fix);
    }
    if file.config.compose.is_none() && !values.production.files.is_empty() {
        for (name, key) in [("COMPOSE_FILE", "files"), ("COMPOSE_PROFILES", "profiles")] {
            let value = values.checkout.shell_variable(name).unwrap_or_default();
            if !value.is_empty() && !file.config.environ.contains_key(name) {
                problems.ask_to_accept(
                    file,
                    [format!("shell-variable:{name}")],
                    format!("A deployment does not read {name} from your shell."),
                    format!("Set `compose: {{{key}: [...]}}` in {}.", file.name),
                );
            }
        }
    }
    for (name, value) in &file.config.environ {
        if file.overridden.get(name).is_some_and(|origin| origin == "-E") && is_credential(name, value) {
            problems.ask_to_accept(
                file,
                [format!("unencrypted:{name}")],
                format!("-E {name}: the release would store this value unencrypted."),
                format!("For a secret, run `{}` instead.", file.secret_command(name)),
            );
        }
    }
}

struct WithheldVariable<'a> {
    location: &'a str,
    /// The variables of the Compose file that depend on this one, directly or through `.env`.
    affected: BTreeSet<&'a str>,
}

fn find_withheld<'a>(
    values: &'a ProductionValues,
    processes: &[PlannedReleaseProcess],
) -> BTreeMap<&'a str, WithheldVariable<'a>> {
    // For each variable of `.env`, the withheld variables in its value, with their locations.
    let mut indirect = BTreeMap::<&str, BTreeMap<&str, &str>>::new();
    let imported = values.development.dotenv_references.iter();
    let imported = imported.filter(|entry| {
        let file = entry.location.rsplit_once(':');
        file.is_some_and(|(file, _)| values.host.env_files.contains_key(file))
    });
    for entry in values.production.dotenv_references.iter().chain(imported) {
        if !values.host.variables.contains_key(&entry.variable) {
            let name = entry.reference.name.as_str();
            let mut sources = indirect.get(name).cloned().unwrap_or_default();
            if is_withheld(values, &entry.reference) {
                sources.insert(name, &entry.location);
            }
            indirect.entry(&entry.variable).or_default().extend(sources);
        }
    }
    let mut withheld = BTreeMap::new();
    for usage in processes.iter().flat_map(|process| values.uses(process)) {
        if matches!(usage.need, VariableNeed::HostPort | VariableNeed::Never) {
            continue;
        }
        let used = usage.reference.name.as_str();
        let mut sources = indirect.get(used).cloned().unwrap_or_default();
        if is_withheld(values, &usage.reference) {
            sources.insert(used, &usage.location);
        }
        for (name, location) in sources {
            let affected = BTreeSet::new();
            let variable = withheld
                .entry(name)
                .or_insert(WithheldVariable { location, affected });
            variable.affected.insert(used);
        }
    }
    withheld
}

fn is_withheld(values: &ProductionValues, reference: &VariableReference) -> bool {
    let name = &reference.name;
    // `${PWD}` is always the project directory.
    if name == "PWD" || values.file.overridden.contains_key(name) {
        return false;
    }
    let value = values.checkout.shell_variable(name).unwrap_or_default();
    !value.is_empty() && !values.are_equal(&value, &reference.text)
}
