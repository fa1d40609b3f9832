//! Offers the settings that a first release often needs, although no check can find that they are missing.

use std::collections::BTreeSet;

use vagga_compose::variables::ReferenceForm;

use super::problems::DeploymentProblems;
use super::question::{AnswerChoice, AnswerStep, QuestionStage};
use super::values::passwords::PasswordLinks;
use super::values::production_values::{has_secret, ValuesByName};
use super::values::variables::{ValueOrigin, IMAGE_LOCATION};
use crate::known_programs::credential_names::{accepts_random_value, has_word};
use crate::known_programs::django;

const DEVELOPMENT_HOSTS: [&str; 4] = ["localhost", "127.0.0.1", "example.com", "example.org"];
pub fn offer(links: &PasswordLinks, problems: &mut DeploymentProblems) {
    let values = links.values;
    if !links.processes.iter().any(|process| process.declared().is_some()) {
        return;
    }
    offer_source_secrets(links, problems);
    let unchanged = links
        .originals()
        .filter(|variable| variable.origin == ValueOrigin::Project && variable.location != IMAGE_LOCATION);
    let mut shown = ValuesByName::from_iter(
        unchanged.filter_map(|variable| Some((variable.name.clone(), variable.production.clone()?))),
    );
    let references = links.processes.iter().flat_map(|process| values.uses(process));
    let mut empty = ValuesByName::new();
    for usage in references.filter(|usage| usage.key != "ports" && !values.is_configured(usage)) {
        if usage.reference.form == ReferenceForm::Plain && usage.variable.is_some() && !usage.reference.is_set
        {
            empty.insert(usage.reference.name.clone(), String::new());
        }
        shown.insert(usage.reference.name.clone(), usage.reference.text.clone());
    }
    shown.retain(|name, value| is_development_value(name, value) && !has_secret(value));
    shown.append(&mut empty);
    if !shown.is_empty() {
        let references = values.production.uses().map(|usage| usage.reference.name.clone());
        let known = links
            .originals()
            .map(|variable| variable.name.clone())
            .chain(references)
            .collect();
        problems.ask(
            QuestionStage::Offers,
            "These settings are unset or look like development values. You can replace them or any other variable:",
            AnswerStep::EnterSettings { shown, known, services: values.service_names() },
        );
    }
    if values.file.config.job_entries().next().is_none() {
        let services = values.service_names();
        let text = format!(
            "Does the application need a command before it starts, such as a database migration?\n\
             Enter SERVICE COMMAND as after `docker compose run`, for example: web python manage.py migrate\n\
             To bypass the image's entry point, start with: --entrypoint ''\n\
             Such a job keeps only what it writes to volumes or databases.\n\
             Services: {}",
            services.join(", ")
        );
        problems.ask(QuestionStage::Offers, text, AnswerStep::EnterJobs { services });
    }
}

/// Offers to replace each secret that would keep its default from a Python settings file, such as Django's.
fn offer_source_secrets(links: &PasswordLinks, problems: &mut DeploymentProblems) {
    let values = links.values;
    let mut defined = BTreeSet::from_iter(links.originals().map(|variable| variable.name.clone()));
    for path in values
        .files
        .selection
        .files
        .iter()
        .filter(|path| django::is_settings_file(path))
    {
        let bytes = values.checkout.read(path).unwrap_or_default();
        for name in &django::variables_with_default(&String::from_utf8_lossy(&bytes)) {
            if !values.is_credential(name, "")
                || !accepts_random_value(name, "")
                || !defined.insert(name.into())
            {
                continue;
            }
            let step = AnswerStep::EnterExtraSecret {
                name: name.into(),
                services: values.service_names(),
            };
            problems.ask(
                QuestionStage::Offers,
                format!(
                    "{name} would keep its default from {}, because no service sets it.",
                    path.display()
                ),
                AnswerStep::Choose(vec![
                    AnswerChoice::new("replace", "set a production secret", [step]),
                    AnswerChoice::new("keep", "production does not use that default", []),
                ]),
            );
        }
    }
}

fn is_development_value(name: &str, value: &str) -> bool {
    let value = value.to_lowercase();
    DEVELOPMENT_HOSTS.iter().any(|host| value.contains(host))
        || has_word(name, "DEBUG") && ["1", "true", "yes", "on"].contains(&&*value)
        || has_word(name, "ENV ENVIRONMENT MODE") && ["dev", "development", "local"].contains(&&*value)
}
