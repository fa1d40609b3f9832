//! Names and orders the entries of `setup`, `jobs` and `schedule` that consist of a service and arguments.

use std::collections::BTreeSet;

use common::application::process::{ReleaseProcessKind, is_process_name};
use vagga_compose::words;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::known_programs::django;

/// Leaves space for a number and for the suffix of a scheduled run.
const MAX_NAME_CHARS: usize = 35;
const SHELL_OPERATORS: [&str; 6] = ["&&", "||", "|", ">", ">>", "<"];
const ENTRYPOINT_OPTION: &str = "--entrypoint";

/// An entry of the form `[--entrypoint PROGRAM] SERVICE [ARGUMENT…]`.
#[derive(Default)]
pub struct ServiceJobEntry {
    /// Replaces the entry point of the service. An empty string removes it.
    pub entrypoint: Option<String>,
    pub service: String,
    pub arguments: Vec<String>,
}

impl ServiceJobEntry {
    pub fn parse(entry: &str) -> Result<ServiceJobEntry, String> {
        let mut words = split_arguments(entry)?.into_iter().peekable();
        let option = words.next_if(|word| word.split('=').next() == Some(ENTRYPOINT_OPTION));
        let entrypoint = option.and_then(|option| match option.split_once('=') {
            Some((_, program)) => Some(program.to_owned()),
            None => words.next(),
        });
        Ok(ServiceJobEntry {
            entrypoint,
            service: words
                .next()
                .ok_or(format!("expected [{ENTRYPOINT_OPTION} PROGRAM] SERVICE COMMAND"))?,
            arguments: words.collect(),
        })
    }

    /// Returns the words that replace the service's command line.
    pub fn command_words(&self) -> Vec<String> {
        let program = self.entrypoint.iter().filter(|program| !program.is_empty());
        program.chain(&self.arguments).cloned().collect()
    }
}

/// Splits an entry as Compose splits a `command`.
pub fn split_arguments(entry: &str) -> Result<Vec<String>, String> {
    let words = words::split(entry)?;
    match words.iter().find(|word| SHELL_OPERATORS.contains(&word.as_str())) {
        Some(operator) => Err(format!(
            "`{operator}` needs a shell; write SERVICE sh -c 'COMMAND'"
        )),
        None => Ok(words),
    }
}

/// Returns the name of a job. Options such as `--noinput`, paths and scripts are left out.
pub fn name(first: &str, arguments: &[impl AsRef<str>]) -> String {
    let mut parts = vec![first.trim_start_matches('_').to_owned()];
    let words = arguments
        .iter()
        .map(|word| word.as_ref().replace([':', '.'], "-"));
    parts.extend(words.filter(|word| is_process_name(word)));
    parts.join("-")
}

/// Shortens `name`, and adds a number if it is taken.
pub fn unique_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let short = format!("{name:.MAX_NAME_CHARS$}")
        .trim_end_matches('-')
        .to_owned();
    let numbered = (2..).map(|number| format!("{short}-{number}"));
    std::iter::once(short.clone())
        .chain(numbered)
        .find(|name| !is_taken(name))
        .unwrap_or_default()
}

/// Makes the setup step `step` wait for the jobs that the project defines, unless `listed` gives them an order.
pub fn wait_for_unlisted_jobs(processes: &mut [PlannedReleaseProcess], step: &str, listed: &[String]) {
    let earlier = processes.iter().filter(|job| {
        job.release.kind == ReleaseProcessKind::Job
            && job.name != step
            && !listed.contains(&job.name)
            && !comes_after(processes, &job.name, step)
            && !comes_after(processes, step, &job.name)
    });
    let earlier = Vec::from_iter(earlier.map(|job| job.name.clone()));
    if let Some(process) = processes.iter_mut().find(|process| process.name == step) {
        process.release.after.extend(earlier);
    }
}

/// Makes a service wait for its jobs, and these jobs for the data stores. The ports must already be assigned.
///
/// The first release would otherwise start a service before its migration if another service depends on it.
pub fn add_dependencies(processes: &mut [PlannedReleaseProcess]) {
    let services = processes.iter().filter(|process| process.is_service());
    let (stores, others): (Vec<_>, Vec<_>) = services.partition(|service| service.is_known_database());
    let mut dependencies = Vec::new();
    for job in processes
        .iter()
        .filter(|process| process.release.kind == ReleaseProcessKind::Job && process.is_copy())
    {
        let own = others.iter().find(|service| service.name == job.original_name);
        dependencies.extend(own.map(|service| (service.name.clone(), job.name.clone())));
        dependencies.extend(stores.iter().map(|store| (job.name.clone(), store.name.clone())));
    }
    for (later, earlier) in dependencies {
        let is_ordered = comes_after(processes, &earlier, &later) || comes_after(processes, &later, &earlier);
        if let Some(process) = processes
            .iter_mut()
            .find(|process| process.name == later && !is_ordered)
        {
            process.release.after.push(earlier);
            process.release.after.sort();
        }
    }
}

/// Refuses each job that runs Django's `collectstatic` without a volume. The mounts must already be assigned.
pub fn check_discarded_files(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let discards_files = |process: &&PlannedReleaseProcess| {
        process.release.kind == ReleaseProcessKind::Job
            && process.record.volumes.is_empty()
            && django::collects_static_files(&process.info.run)
    };
    for job in processes.iter().filter(discards_files) {
        let service = if job.is_copy() {
            &job.original_name
        } else {
            "SERVICE"
        };
        problems.ask_to_accept(
            context.file,
            [format!("discarded-files:{}", job.name)],
            format!("{}: the files of collectstatic are discarded, because this job has no volume.", job.name),
            format!(
                "Unless the job uploads them, collect them in the image's build, or at each start with this line in \
                 {}:\n  run: {{{service}: \"python manage.py collectstatic --noinput && exec SERVER_COMMAND\"}}",
                context.file.name
            ),
        );
    }
}

/// Returns whether `later` waits for `earlier`, directly or through other processes.
pub fn comes_after(processes: &[PlannedReleaseProcess], later: &str, earlier: &str) -> bool {
    let mut pending = vec![later];
    let mut reached = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let process = processes.iter().filter(|process| process.name == name);
        let after = process
            .flat_map(|process| &process.release.after)
            .map(String::as_str);
        pending.extend(after.filter(|name| reached.insert(*name)));
    }
    reached.contains(earlier)
}
