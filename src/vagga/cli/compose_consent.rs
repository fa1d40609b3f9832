//! Stops a command whose result would differ from Docker Compose's, unless the user has decided how to proceed.

use std::collections::BTreeSet;
use std::path::Path;

use vagga_base::failure::{VaggaError, exit};
use vagga_compose::WarningKind;
use vagga_compose::model::ComposeService;
use vagga_compose::model::watch::WATCH_KEY;
use vagga_project::config::shell_variables::WithheldVariables;
use vagga_project::config::{ProjectCommandConfig, VaggaProject};
use vagga_project::storage::ProjectStorage;
use vagga_run::planning::service_defaults;

use super::answers::{self, SavedAnswers};
use super::prerequisites::{ProjectCommandInvocation, selected_services};

fn variable_subject(name: &str) -> String {
    format!("allow-environ:{name}")
}

/// Returns the variables that earlier answers allow. This suffices for a command that only describes the project.
pub fn remembered_variables(withheld: &WithheldVariables) -> Result<BTreeSet<String>, VaggaError> {
    let answers = SavedAnswers::read(withheld.root)?;
    let names = withheld.names.iter();
    Ok(names
        .filter(|name| answers.get(&variable_subject(name)) == Some(true))
        .cloned()
        .collect())
}

/// Like [`decide_variables`], for a command that needs only the name of a running stack.
pub fn decide_stack_variables(withheld: &WithheldVariables) -> Result<BTreeSet<String>, VaggaError> {
    match withheld.may_change_name {
        true => decide_variables(withheld),
        false => remembered_variables(withheld),
    }
}

/// Asks about the variables that have no answer yet, or fails. No message contains a value.
pub fn decide_variables(withheld: &WithheldVariables) -> Result<BTreeSet<String>, VaggaError> {
    let mut answers = SavedAnswers::read(withheld.root)?;
    let names = withheld.names.iter().map(String::as_str);
    let open = Vec::from_iter(names.filter(|name| answers.get(&variable_subject(name)).is_none()));
    let subjects = Vec::from_iter(open.iter().copied().map(variable_subject));
    let list = open.join(", ");
    if !open.is_empty() && !withheld.is_building {
        answers.ask(
            &format!("May this project read {list} from your shell?"),
            &subjects,
        )?;
    }
    if subjects.iter().any(|subject| answers.get(subject).is_none()) {
        let message =
            format!("this project uses {list}, which your shell sets, but it is not allowed to read that");
        return Err(VaggaError::new(message).with_hint(format!(
            "add `allow-environ: [{list}]` to ~/.vagga.yaml, or run `unset {}`",
            open.join(" ")
        )));
    }
    remembered_variables(withheld)
}

/// Returns whether the user has answered that the project in `root` may run without the setting `entry`.
pub fn has_accepted(root: &Path, entry: &str) -> bool {
    SavedAnswers::read(root)
        .is_ok_and(|answers| answers.get(&format!("ignore-unsupported:{entry}")) == Some(true))
}

/// Checks that the Compose services of `tasks` can run as declared.
pub fn check_services(project: &VaggaProject, tasks: &[ProjectCommandInvocation]) -> Result<(), VaggaError> {
    for task in tasks.iter().filter(|task| project.is_compose_group(&task.name)) {
        let mut names = started_services(project, task);
        let triggers = |name: &str| project.compose.services.get(name)?.triggers.as_ref();
        if let Some(job) = names
            .iter()
            .find(|name| triggers(name).is_some_and(|job| !job.allows_manual_run))
        {
            return Err(
                VaggaError::new(format!("cannot run the job {job}: it has `manual: false`"))
                    .with_hint("remove that trigger, or override it in another Compose file"),
            );
        }
        names.extend(left_out_services(project, &names));
        let notes = names
            .iter()
            .filter_map(|name| project.compose_notes.get(*name))
            .flatten();
        let invalid = notes.filter(|note| note.kind == WarningKind::Invalid);
        let errors = BTreeSet::from_iter(invalid.map(|note| note.to_line()));
        if !errors.is_empty() {
            return Err(VaggaError::new(Vec::from_iter(errors).join("\n")).with_exit(exit::CONFIG));
        }
        check_unsupported(project, &names, |key| key != WATCH_KEY || task.arguments.up.watch)?;
    }
    Ok(())
}

fn started_services<'a>(project: &'a VaggaProject, task: &ProjectCommandInvocation) -> BTreeSet<&'a str> {
    let Some(ProjectCommandConfig::Supervise(group)) = project.config.commands.get(&task.name) else {
        return BTreeSet::new();
    };
    let names = selected_services(group, &task.arguments)
        .into_iter()
        .map(|(name, _)| name);
    // A one-off command can use a service without replicas.
    names
        .filter(|name| !project.has_no_replicas(&task.name, name) || task.arguments.only == [*name])
        .collect()
}

/// Checks that `containers`, which have the names of their Compose services, can be built as declared.
pub fn check_builds(project: &VaggaProject, containers: &BTreeSet<&str>) -> Result<(), VaggaError> {
    check_unsupported(project, containers, |key| {
        key.starts_with("build.") || key == "platform"
    })
}

#[derive(PartialEq)]
struct UnsupportedSetting {
    /// The entry of `ignore-unsupported` that accepts the setting.
    entry: String,
    line: String,
    is_harmful: bool,
}

/// `is_relevant` selects the unsupported keys of the services `names` that matter to the command.
fn check_unsupported(
    project: &VaggaProject,
    names: &BTreeSet<&str>,
    is_relevant: impl Fn(&str) -> bool,
) -> Result<(), VaggaError> {
    let mut unsupported = Vec::new();
    for (name, notes) in project
        .compose_notes
        .iter()
        .filter(|(name, _)| names.contains(name.as_str()))
    {
        let service = project.compose.services.get(name);
        let is_left_out = service.is_some_and(|service| service.skip_reason().is_some());
        // A step inherits the keys of its service, and one entry covers both.
        let name = service.and_then(|step| step.pre_start_of()).unwrap_or(name);
        for note in notes {
            match &note.kind {
                WarningKind::Unsupported {
                    key,
                    value,
                    is_harmful,
                } if is_relevant(key) => {
                    let suffix = value
                        .as_ref()
                        .map(|value| format!("={value}"))
                        .unwrap_or_default();
                    let effect = if is_left_out { " does not start" } else { "" };
                    let setting = UnsupportedSetting {
                        entry: format!("{key}:{name}{suffix}"),
                        line: format!("{}: {name}{effect}: {}", note.location, note.text),
                        is_harmful: *is_harmful,
                    };
                    if !unsupported.contains(&setting) {
                        unsupported.push(setting);
                    }
                }
                _ => {}
            }
        }
    }
    unsupported.retain(|setting| !project.settings.ignores_unsupported(&setting.entry));
    match unsupported.is_empty() {
        true => Ok(()),
        false => require_agreement(project, unsupported),
    }
}

fn require_agreement(
    project: &VaggaProject,
    mut unsupported: Vec<UnsupportedSetting>,
) -> Result<(), VaggaError> {
    let subject = |setting: &UnsupportedSetting| format!("ignore-unsupported:{}", setting.entry);
    let describe = |settings: &[UnsupportedSetting]| {
        let lines = String::from_iter(settings.iter().map(|setting| format!("\n  {}", setting.line)));
        format!("cannot run the services as declared:{lines}")
    };
    let mut answers = SavedAnswers::read(&project.root)?;
    unsupported.retain(|setting| answers.get(&subject(setting)) != Some(true));
    let subjects = Vec::from_iter(unsupported.iter().map(subject));
    if subjects.iter().any(|subject| answers.get(subject).is_none()) {
        answers.ask(
            &format!("vagga {}\nContinue anyway?", describe(&unsupported)),
            &subjects,
        )?;
    }
    if subjects.iter().all(|subject| answers.get(subject) == Some(true)) {
        return Ok(());
    }
    let entries = |is_harmful| {
        let settings = unsupported
            .iter()
            .filter(|setting| setting.is_harmful == is_harmful);
        Vec::from_iter(BTreeSet::from_iter(settings.map(|setting| &setting.entry)))
    };
    let (harmless, harmful) = (entries(false), entries(true));
    let mut hint =
        format!("to continue anyway, add `ignore-unsupported: {harmless:?}` to .vagga.settings.yaml");
    if !harmful.is_empty() {
        let names = Vec::from_iter(harmful.iter().map(|entry| format!("{entry:?}"))).join(", ");
        hint += &format!("; to accept the risk to data or access, put {names} in that list");
    }
    if subjects.iter().any(|subject| answers.get(subject).is_some()) {
        hint += &format!(", or change your answer in ~/{}", answers::FILE);
    }
    Err(VaggaError::new(describe(&unsupported)).with_hint(hint))
}

/// Returns the services that the stack lacks, although they are active or one of `selected` depends on them.
pub fn left_out_services<'a>(project: &'a VaggaProject, selected: &BTreeSet<&str>) -> Vec<&'a str> {
    let services = || project.compose.services.values();
    let dependents = services().filter(|service| selected.contains(service.name.as_str()));
    let dependencies = BTreeSet::from_iter(
        dependents
            .flat_map(|service| &service.dependencies)
            .map(|other| &other.service),
    );
    let is_expected = |service: &ComposeService| {
        (service.is_active || dependencies.contains(&service.name)) && service.replicas != Some(0)
    };
    let left_out = services().filter(|service| service.skip_reason().is_some() && is_expected(service));
    left_out.map(|service| service.name.as_str()).collect()
}

/// Fails with the reason if `name` is a Compose service that vagga cannot run at all.
pub fn refuse_left_out(project: &VaggaProject, name: &str) -> Result<(), VaggaError> {
    match project
        .compose
        .services
        .get(name)
        .and_then(|service| service.skip_reason())
    {
        Some(reason) => Err(VaggaError::new(format!(
            "cannot run {name}: {}",
            reason.to_line()
        ))),
        None => Ok(()),
    }
}

/// Calls [`check_awaited_health`] for the services of `tasks`.
pub fn check_health_conditions(
    project: &VaggaProject,
    storage: &ProjectStorage,
    tasks: &[ProjectCommandInvocation],
) -> Result<(), VaggaError> {
    for task in tasks {
        let names = started_services(project, task);
        for name in &names {
            check_awaited_health(project, storage, (&task.name, name), |other| {
                names.contains(other)
            })?;
        }
    }
    Ok(())
}

/// Fails if the service `name` of `group` waits until a service without a health check is healthy. `is_awaited` selects
/// the dependencies. Their images must be built, because an image can provide the check.
pub fn check_awaited_health(
    project: &VaggaProject,
    storage: &ProjectStorage,
    (group, name): (&str, &str),
    is_awaited: impl Fn(&str) -> bool,
) -> Result<(), VaggaError> {
    let config = project
        .config
        .commands
        .get(group)
        .filter(|_| project.is_compose_group(group));
    let (Some(ProjectCommandConfig::Supervise(config)), Some(service)) =
        (config, project.compose.services.get(name))
    else {
        return Ok(());
    };
    let dependencies = service
        .dependencies
        .iter()
        .filter(|dependency| dependency.condition == "service_healthy");
    for other in dependencies
        .map(|dependency| &dependency.service)
        .filter(|other| is_awaited(other))
    {
        let info = config
            .children
            .get(other)
            .map(|child| child.info())
            .filter(|info| !info.job);
        let Some((info, image)) = info.and_then(|info| Some((info, storage.current_image(&info.container)?)))
        else {
            continue;
        };
        if service_defaults::apply(info, &image)?
            .checks
            .healthcheck
            .is_none()
        {
            let location = service.key_location("depends_on").unwrap_or_default();
            return Err(VaggaError::new(format!(
                "{location}: {name} waits until {other} is healthy, but {other} has no health check"
            ))
            .with_exit(exit::CONFIG)
            .with_hint(format!(
                "give {other} a `healthcheck`, or use the condition service_started"
            )));
        }
    }
    Ok(())
}
