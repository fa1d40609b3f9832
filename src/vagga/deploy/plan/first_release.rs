//! Lists the variables of a first release, and asks for its migration. No check can find mistakes in either.

use std::collections::BTreeSet;

use common::application::process::ReleaseProcessKind;
use vagga_compose::model::usage::VariableNeed;

use super::problems::DeploymentProblems;
use super::question::{AnswerStep, QuestionStage};
use super::values::passwords::{PasswordLinks, UrlLogin};
use super::values::variables::{IMAGE_LOCATION, ValueOrigin};
use crate::secret_reference;
use common::secrets::credential_names::is_credential;

pub fn offer(links: &PasswordLinks, problems: &mut DeploymentProblems) {
    let values = links.values;
    if !links.processes.iter().any(|process| process.declared().is_some()) {
        return;
    }
    let variables = Vec::from_iter(project_variables(links));
    if problems.is_empty() && !variables.is_empty() {
        values.notes.info(format!(
            "production takes these variables from the project; `environ` in {} replaces them:\n  {}",
            values.file.name,
            variables.join("\n  ")
        ));
    }
    let has_migration = links.processes.iter().any(|process| {
        process.release.kind == ReleaseProcessKind::Job
            && format!("{} {:?}", process.name, process.info.run).contains("migrat")
    });
    if !has_migration && values.file.config.job_entries().next().is_none() {
        let services = values.service_names();
        let text = format!(
            "Does the application need a command before it starts, such as a database migration?\n\
             Enter SERVICE COMMAND as after `docker compose run`, for example: web python manage.py migrate\n\
             To bypass the image's entry point, start with: --entrypoint ''\n\
             Such a job keeps only what it writes to volumes or databases.\n\
             A command for the first release only belongs under `setup` in the deploy file.\n\
             Services: {}",
            services.join(", ")
        );
        problems.ask(QuestionStage::Offers, text, AnswerStep::EnterJobs { services });
    }
}

/// Returns `NAME=VALUE` for each variable and `${NAME}`. The user has already chosen the values of the deploy file.
fn project_variables(links: &PasswordLinks) -> BTreeSet<String> {
    // The plan can end up in the log of a CI job.
    let line = |name: &str, value: &str| match is_credential(name, value) || UrlLogin::parse(value).is_some()
    {
        true => name.to_owned(),
        false => format!("{name}={}", secret_reference::redact(value)),
    };
    let uses = Vec::from_iter(
        links
            .processes
            .iter()
            .flat_map(|process| links.values.uses(process)),
    );
    let interpolated = BTreeSet::from_iter(uses.iter().filter_map(|usage| usage.variable.as_ref()));
    let mut lines = BTreeSet::new();
    for variable in links.originals() {
        let value = variable.production.as_deref().unwrap_or_default();
        // The text around a `${NAME}` comes from the project, even if the deploy file fills the reference.
        let surrounds_reference = variable.reference.is_none() && interpolated.contains(&variable.name);
        if variable.location != IMAGE_LOCATION
            && (variable.origin == ValueOrigin::Project || surrounds_reference)
        {
            lines.insert(line(&variable.name, value));
        }
    }
    for usage in uses {
        let has_effect = matches!(usage.need, VariableNeed::AtStart | VariableNeed::AtExport);
        if has_effect && !links.values.is_configured(usage) {
            lines.insert(line(&usage.reference.name, &usage.reference.text));
        }
    }
    // Published projects have dozens of empty variables, which would bury the others.
    lines.retain(|line| line.split_once('=').is_none_or(|(_, value)| !value.is_empty()));
    lines
}
