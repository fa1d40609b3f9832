//! Checks and describes the one deployment that moves an application to the current defaults.

use common::application::process::DeployedApplication;
use vagga_compose::variables::ReferenceForm;

use crate::lithos::release_mounts::ReleaseMount;
use crate::migrate::{has_older_defaults, has_rules_of_0_11};
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::values::passwords::PasswordLinks;
use crate::plan::values::production_values::ProductionValues;

/// Refuses the entries of the deploy file and the credentials that would have another effect than under the rules of 0.11. The URLs of `links` must not
/// follow their passwords yet.
pub fn check_values(
    values: &ProductionValues,
    processes: &[PlannedReleaseProcess],
    links: &PasswordLinks,
    deployed: &DeployedApplication,
    problems: &mut DeploymentProblems,
) {
    if !has_rules_of_0_11(deployed) {
        return;
    }
    let file = values.file;
    let is_running = |process: &PlannedReleaseProcess| {
        !process.is_copy() && deployed.processes.contains_key(&process.name)
    };
    for variable in links
        .variables
        .iter()
        .filter(|variable| variable.part_of.is_none())
    {
        let process = &processes[variable.process];
        if !is_running(process) {
            continue;
        }
        let service = &process.name;
        let name = &variable.name;
        if values.listed(name).is_some() && values.replacement(process, name).is_none() {
            problems.add(
                format!(
                    "{service} has its {name} from {}, but would get that of {}.",
                    file.name, variable.location
                ),
                format!(
                    "To keep the value, add `extra-variables: {{{service}: [{name}]}}` to {}.",
                    file.name
                ),
            );
        } else if links.changes_url(variable) {
            problems.add(
                format!(
                    "{}: {name} of {service} would get another password than in the running release.",
                    variable.location
                ),
                format!(
                    "Enter the whole URL, with the password that the server accepts:\n  {}",
                    file.secret_command(name)
                ),
            );
        }
    }
    for process in processes.iter().filter(|process| is_running(process)) {
        for usage in values.uses(process) {
            let name = &usage.reference.name;
            let committed = values.same_use(&values.committed, process, usage);
            let had_other_value = usage.reference.form == ReferenceForm::Optional
                || committed.is_some_and(|committed| committed.reference.is_set);
            let was_replaced = usage
                .variable
                .iter()
                .any(|variable| values.listed(variable).is_some());
            if !file.config.secrets.contains_key(name) || !had_other_value || was_replaced {
                continue;
            }
            let keep = match &usage.variable {
                Some(variable) => format!("enter it:\n  {}", file.secret_command(variable)),
                None => "write it there.".into(),
            };
            problems.add(
                format!(
                    "{}: the secret {name} would fill ${{{name}}} for {}, which runs with the project's value.",
                    usage.location, process.name
                ),
                format!(
                    "To use the secret, remove the default, and {name} from a committed .env. To keep the running value, {keep}"
                ),
            );
        }
    }
}

/// Refuses a release in which only the new defaults send a domain's requests to another service or port.
pub fn check_routes(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let deployed = context.deployed;
    if !has_older_defaults(deployed) || deployed.has_own_proxy {
        return;
    }
    let file = context.file;
    let has_default_domain = deployed.domains.values().any(String::is_empty);
    for service in processes {
        let name = &service.name;
        let Some(running) = deployed.processes.get(name) else {
            continue;
        };
        let stays_public = running.is_web && has_default_domain && file.config.public.is_none();
        if stays_public && !service.release.is_web {
            problems.add(
                format!(
                    "{name} is the public service of the running release, but would stop receiving requests."
                ),
                format!(
                    "Add `public: {name}` to {}, or name another service there.",
                    file.name
                ),
            );
        }
        let gets_requests = stays_public || context.is_named_as_public(name);
        let is_inferred =
            !file.config.ports.contains_key(name) && context.images.contains_key(&service.info.container);
        let lost_port = running
            .port
            .filter(|port| service.record.main_port() != Some(*port));
        if let (Some(port), true) = (lost_port, gets_requests && is_inferred) {
            problems.add(
                format!("{name} receives requests on port {port} in the running release, but its port would change."),
                format!("Add `ports: {{{name}: {port}}}` to {}, or name another port there.", file.name),
            );
        }
    }
}

/// Returns the notes for the plan. They name the changes inside the images, which a comparison of two releases misses.
pub fn notes(processes: &[PlannedReleaseProcess], context: &DeploymentContext) -> Vec<String> {
    let dropped = context.build_context.dropped_paths.iter();
    let dropped = Vec::from_iter(dropped.map(|path| path.to_string_lossy())).join(", ");
    let mut notes = Vec::from_iter((!dropped.is_empty()).then(|| {
        format!(
            "unlike the running release, this one is built without the files that git ignores: {dropped}; if \
             production needs one, list it under `include` in {}",
            context.file.name
        )
    }));
    if !has_older_defaults(context.deployed) {
        return notes;
    }
    notes.push(format!(
        "{} was deployed with older defaults, and this release moves it to the current ones",
        context.file.application
    ));
    if !has_rules_of_0_11(context.deployed) {
        return notes;
    }
    if processes.iter().any(PlannedReleaseProcess::is_from_compose) {
        notes.push("any limits and aliases in the Compose files now apply".into());
        notes.push("`localhost` in a variable is no longer replaced with the name of a service".into());
    }
    for service in processes
        .iter()
        .filter(|process| !process.is_on_demand() && !process.is_copy())
    {
        let name = &service.name;
        let image = context.images.get(&service.info.container);
        for (point, mount) in &service.settings.mounts {
            let hides_files = image.is_some_and(|image| image.files.has_files_in(point));
            if matches!(mount, ReleaseMount::ProjectFiles { .. }) && hides_files {
                notes.push(format!(
                    "{name}: the mount at {} hides the image's files there, instead of being merged with them",
                    point.display()
                ));
            }
        }
    }
    notes
}
