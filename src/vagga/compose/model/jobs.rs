//! Turns Compose's `jobs` and `pre_start` steps into services that run to completion.
//!
//! A job keeps its name and its `triggers`, and `up` does not start it. The steps of `web` become `web-pre-start-1` and so
//! on. They follow the declared services, whose addresses and containers therefore stay the same.

use common::application::job_schedule;

use super::spec::SpecReader;
use super::{hooks, limits};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::variables::InterpolationScope;

/// An internal key of a step that holds the name of its service.
pub(super) const OWNER_KEY: &str = "pre-start-of";

/// The keys of a service that its steps lack. A step must not receive the requests for the service's names.
const UNINHERITED_KEYS: &str = "attach command container_name deploy develop expose healthcheck hostname label_file labels \
     ports post_start pre_start pre_stop provider restart scale stdin_open tty";

/// The `triggers` of a job.
#[derive(Debug)]
pub struct JobTriggers {
    pub allows_manual_run: bool,
    pub cron: Option<String>,
    pub time_zone: Option<String>,
}

impl JobTriggers {
    pub(super) fn read(item: &ComposeYamlNode) -> Option<JobTriggers> {
        let triggers = item.get("triggers")?;
        let schedule = triggers.get_list("schedule").first().copied();
        Some(JobTriggers {
            allows_manual_run: triggers.get("manual").and_then(ComposeYamlNode::boolean) != Some(false),
            cron: schedule.map(|entry| cron_expression(entry).into()),
            time_zone: schedule
                .and_then(|entry| entry.get_string("timezone"))
                .filter(|name| !name.is_empty()),
        })
    }
}

fn cron_expression(schedule: &ComposeYamlNode) -> &str {
    schedule.text().or(schedule.get_text("cron")).unwrap_or_default()
}

/// Adds the jobs and steps of `document`, whose keys have been validated, to its `services`.
pub(super) fn translate(document: &mut ComposeYamlNode, scope: &InterpolationScope) -> Result<(), String> {
    let mut added = document.get_entries("jobs").to_vec();
    let lacks_trigger = |job: &ComposeYamlNode| {
        job.get_nested("triggers.manual")
            .or(job.get_nested("triggers.schedule"))
            .is_none()
    };
    if let Some((name, job)) = added.iter().find(|(_, job)| lacks_trigger(job)) {
        let location = &job.location;
        return Err(format!(
            "{location}: the job {name} has no trigger; add `triggers: {{manual: true}}` or a `schedule`"
        ));
    }
    let Some(ComposeYamlValue::Map(services)) = document.get_mut("services").map(|node| &mut node.value)
    else {
        return Ok(());
    };
    for (name, service) in services.iter_mut() {
        hooks::remove_ignored(name, service, scope.context);
        for (step, number) in service.get_list("pre_start").into_iter().zip(1..) {
            let spent = scope.budget().spend(service.size());
            spent.map_err(|reason| format!("{}: {reason}", step.location))?;
            added.push((
                format!("{name}-pre-start-{number}"),
                step_service(name, service, step),
            ));
        }
    }
    for (name, item) in added {
        if let Some((_, other)) = services.iter().find(|(other, _)| *other == name) {
            return Err(format!(
                "{}: the name {name} is also used at {}; rename the service or the job",
                item.location, other.location
            ));
        }
        services.push((name, item));
    }
    Ok(())
}

fn step_service(owner: &str, service: &ComposeYamlNode, step: &ComposeYamlNode) -> ComposeYamlNode {
    let mut item = ComposeYamlNode {
        location: step.location.clone(),
        ..service.clone()
    };
    UNINHERITED_KEYS
        .split_whitespace()
        .for_each(|key| item.remove(key));
    if step.get("image").is_some() {
        item.remove("build");
    }
    for network in item
        .get_mut("networks")
        .into_iter()
        .flat_map(ComposeYamlNode::values_mut)
    {
        network.remove("aliases");
    }
    item.merge("", step.clone());
    if let ComposeYamlValue::Map(keys) = &mut item.value {
        let text = |text| ComposeYamlNode::from_text(&step.location, text);
        keys.push((OWNER_KEY.into(), text(owner)));
        if limits::read_replicas(service) == Some(Ok(0)) {
            keys.push(("scale".into(), text("0")));
        }
    }
    item
}

impl SpecReader<'_> {
    /// Returns the steps that this service waits for. A step waits for the earlier ones.
    pub fn earlier_steps(&self) -> Vec<String> {
        let service = self.service;
        let owner = service.pre_start_of().unwrap_or(&service.name);
        let steps = self
            .services
            .iter()
            .filter(|other| other.pre_start_of() == Some(owner) && other.skip_reason().is_none());
        steps
            .map(|step| step.name.clone())
            .take_while(|name| *name != service.name)
            .collect()
    }

    /// Reports the dependencies on jobs and the schedules that Compose or production refuses.
    pub fn check_jobs(&mut self) {
        let differences = &mut self.differences;
        for (name, _, entry) in self.item.get_pairs("depends_on") {
            let is_job = self
                .services
                .iter()
                .any(|other| other.name == name && other.triggers.is_some());
            if is_job && self.service.triggers.is_none() {
                let text =
                    format!("a service cannot depend on the job {name}; move that command to `pre_start`");
                differences.errors.push(entry.warning(text));
            } else if is_job {
                let text = format!("production does not run {name} before this job; combine their commands");
                differences.dropped_inputs.push(entry.warning(text));
            }
        }
        let schedules = self
            .item
            .get_nested("triggers.schedule")
            .map(ComposeYamlNode::list);
        for (index, schedule) in schedules.into_iter().flatten().enumerate() {
            if let Err(reason) = job_schedule::validate(cron_expression(schedule)) {
                differences.invalid_values.push(schedule.warning(reason));
            } else if index > 0 {
                let text = "production supports one schedule for each job; move this one to a job that `extends` the first";
                differences.dropped_inputs.push(schedule.warning(text));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::model::key_table_tests::load;

    #[test]
    fn a_step_inherits_the_container_but_not_the_names_of_its_service() {
        let text = "services: {db: {image: db}, web: {image: a, command: serve, depends_on: [db], ports: ['8080:80'], \
            networks: {default: {aliases: [www]}}, environment: [A=1, B=2], user: app, \
            pre_start: [{command: migrate, environment: {B: 3}}, {image: b, environment: !reset null}]}}";
        let project = load(&[text]).unwrap();
        let spec = |name: &str| &project.services[name].spec;
        let [first, second] = ["web-pre-start-1", "web-pre-start-2"];
        assert_eq!(Vec::from_iter(spec(first).environ.values()), ["1", "3"]);
        assert!(spec(second).environ.is_empty());
        let network = spec(first).network.as_ref().unwrap();
        assert!(network.ports.is_empty() && network.hosts.is_empty());
        assert_eq!(spec(first).dependencies.after_start, ["db"]);
        assert_eq!(spec(second).dependencies.after, [first]);
        assert_eq!(spec("web").dependencies.after, [first, second]);
    }

    #[test]
    fn refuses_the_jobs_that_compose_refuses() {
        for (jobs, expected) in [
            ("{task: {image: a}}", "has no trigger"),
            ("{web: {image: a, triggers: {manual: true}}}", "is also used at"),
            (
                "{task: {image: a, networks: [b], triggers: {manual: true}}}",
                "undefined network",
            ),
        ] {
            let error = load(&[&format!("services: {{web: {{image: a}}}}\njobs: {jobs}")]).unwrap_err();
            assert!(
                error.starts_with("compose.yaml:2: ") && error.contains(expected),
                "{error}"
            );
        }
        let text = "services: {web: {image: a, depends_on: [task]}}\njobs: {task: {image: a, triggers: {manual: true}}}";
        let project = load(&[text]).unwrap();
        assert!(
            project.services["web"].differences.errors[0]
                .text
                .contains("cannot depend on the job task")
        );
    }
}
