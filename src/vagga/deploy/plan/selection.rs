//! Chooses the services, jobs and commands of a release. This module needs no image, so that its errors come
//! before the build.
//!
//! The default `group` is the only group that is not hidden, a test, isolated from the network, or a prerequisite of
//! another candidate. Without such a group, it is the only command named `run`, `start`, `serve` or `dev`. A
//! prerequisite that is a `!Command` is not run.
//!
//! A command is not deployed if its name is invalid, it initializes a volume, it has an isolated group as a
//! prerequisite, or the image lacks its program.
//!
//! A Compose service with `restart: "no"` is a job, unless it is under `instances`, all services have that policy, or
//! one of them has ports or a health check.

use std::collections::BTreeSet;

use common::application::job_schedule;
use common::application::process::{ReleaseProcessKind, is_process_name, process_name, process_names};
use common::escape::shell_quote_if_needed;
use vagga_base::failure::VaggaError;
use vagga_compose::{PROFILE_ALIAS_PREFIX, UP_COMMAND};
use vagga_project::config::{
    CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, ServiceCommandConfig, ServiceGroupConfig,
    ServiceSpec, VaggaProject, VaggaVolumeConfig, references,
};

use super::jobs;
use super::jobs::ServiceJobEntry;
use super::notes::PlanNotes;
use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::question::{AnswerChoice, AnswerStep, QuestionStage};
use super::values::production_values::ProductionValues;
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile, Refusal};
use crate::known_programs::command_line;
use crate::known_programs::traefik::ProxyLabels;
use crate::lithos::health_checks::is_healthcheck_requested;
use crate::lithos::is_test_name;

/// Names of the commands that start the server in a project without a service group of its own.
const SERVER_COMMANDS: [&str; 4] = ["run", "start", "serve", "dev"];
/// The key of the setup steps that wait for the migrations.
const LATE_SETUP_KEY: &str = "setup-after-jobs";

/// Returns the processes of the release: first the services and jobs, then the commands.
pub fn select(
    project: &VaggaProject,
    values: &ProductionValues,
) -> Result<Vec<PlannedReleaseProcess>, Refusal> {
    select_and_check(project, values, &mut DeploymentProblems::default())
}

/// Like [`select`], and adds a problem for each command that only development would run.
pub fn select_and_check(
    project: &VaggaProject,
    values: &ProductionValues,
    problems: &mut DeploymentProblems,
) -> Result<Vec<PlannedReleaseProcess>, Refusal> {
    let file = values.file;
    let mut planner = ReleasePlanner {
        project,
        config: &project.config,
        file,
        notes: &values.notes,
        problems,
        processes: Vec::new(),
        visited: BTreeSet::new(),
    };
    let group = choose_group(project, file)?;
    planner.add_services(group, true)?;
    planner.mark_one_shot_services();
    planner.add_jobs()?;
    planner.add_scheduled_services()?;
    planner.add_compose_jobs(group)?;
    planner.apply_instances()?;
    planner.add_commands()?;
    planner.apply_settings()?;
    super::run_commands::add(project, &mut planner.processes);
    super::job_times::apply(file, values.checkout, &mut planner.processes)?;
    Ok(planner.processes)
}

fn deployable_commands(
    config: &ProjectConfig,
) -> impl Iterator<Item = (&str, &ProjectCommandConfig)> + Clone {
    let commands = config
        .commands
        .iter()
        .map(|(name, command)| (name.as_str(), command));
    commands.filter(|(_, command)| !matches!(command, ProjectCommandConfig::CapsuleCommand(_)))
}

/// Returns the groups or commands that are equally suitable as the default of `group`.
fn default_groups(project: &VaggaProject) -> Vec<&str> {
    let commands = deployable_commands(&project.config);
    let is_group = |command: &ProjectCommandConfig| matches!(command, ProjectCommandConfig::Supervise(_));
    let candidates = commands.filter(|(name, command)| {
        let is_for_tests = name.starts_with('_') || is_test_name(name) || command.common().isolate_network;
        !is_for_tests && (is_group(command) || SERVER_COMMANDS.contains(name))
    });
    let needed: Vec<&String> = candidates
        .clone()
        .flat_map(|(_, c)| &c.common().prerequisites)
        .collect();
    let (groups, servers): (Vec<_>, Vec<_>) = candidates
        .filter(|(name, _)| !needed.iter().any(|other| other == name))
        .partition(|(_, command)| is_group(command));
    let candidates = if groups.is_empty() { servers } else { groups };
    candidates.iter().map(|(name, _)| *name).collect()
}

/// Adds a question if [`select`] would fail because several groups are suitable.
pub fn ask_for_group(
    project: &VaggaProject,
    file: &ApplicationDeployFile,
    problems: &mut DeploymentProblems,
) {
    let names = default_groups(project);
    if file.config.group.is_none() && names.len() > 1 {
        let choices = names
            .into_iter()
            .map(|name| AnswerChoice::new(name, "", [AnswerStep::SetGroup(name.into())]));
        problems.ask(
            QuestionStage::Selection,
            "Which service group runs in production?",
            AnswerStep::Choose(choices.collect()),
        );
    }
}

fn choose_group<'a>(project: &'a VaggaProject, file: &'a ApplicationDeployFile) -> Result<&'a str, Refusal> {
    let config = &project.config;
    let all: Vec<&str> = deployable_commands(config).map(|(name, _)| name).collect();
    if let Some(group) = &file.config.group {
        let name = config.command(group).map_or(group.as_str(), |(name, _)| name);
        file.check_name(&["group"], "service group or command", name, &all)?;
        return Ok(group);
    }
    let names = default_groups(project);
    let (message, choices) = match names[..] {
        [only] => return Ok(only),
        [] => ("vagga.yaml has no service group".to_owned(), all),
        _ => (
            format!("vagga.yaml has several groups: {}", names.join(", ")),
            names,
        ),
    };
    let lines: String = choices
        .iter()
        .map(|name| format!("# group: {name:?}\n"))
        .collect();
    Err(file.undecided(
        &message,
        &format!(
            "set `group` in {} to the service group or command to deploy",
            file.name
        ),
        &format!("# Uncomment the service group or command to deploy:\n{lines}"),
    ))
}

struct ReleasePlanner<'a, 'f> {
    project: &'a VaggaProject,
    config: &'a ProjectConfig,
    file: &'f ApplicationDeployFile,
    notes: &'f PlanNotes,
    problems: &'f mut DeploymentProblems,
    processes: Vec<PlannedReleaseProcess>,
    /// The commands and groups that `add_services` has reached.
    visited: BTreeSet<&'a str>,
}

impl<'a> ReleasePlanner<'a, '_> {
    /// Adds the services of the command or group `name` and of its prerequisites. Returns the names of the
    /// services that a dependent command must wait for.
    fn add_services(&mut self, name_or_alias: &str, is_deployed_group: bool) -> Result<Vec<String>, Refusal> {
        let Some((name, _)) = self.config.command(name_or_alias) else {
            return Ok(Vec::new());
        };
        let is_included = |service: &str| self.project.includes_by_default(name_or_alias, service);
        let project = self.project.without_inactive_services(&is_included);
        let Some(command) = project.config.commands.get(name) else {
            return Ok(Vec::new());
        };
        let children = match command {
            ProjectCommandConfig::Supervise(group)
                if group.children.is_empty() && project.is_compose_group(name) =>
            {
                let hint = format!("set `compose: {{profiles: [NAME]}}` in {}", self.file.name);
                return Err(VaggaError::new("every service has an inactive profile")
                    .with_hint(hint)
                    .into());
            }
            ProjectCommandConfig::Supervise(group) => {
                group.children.keys().map(|name| process_name(name)).collect()
            }
            _ => Vec::new(),
        };
        if !self.visited.insert(name) {
            return Ok(children);
        }
        let mut after = self.add_prerequisites(&command.common().prerequisites)?;
        match command {
            ProjectCommandConfig::Supervise(group) => {
                for (child, definition) in &group.children {
                    let ServiceCommandConfig::Command(info) = definition else {
                        self.problems.ask_to_accept(
                            self.file,
                            [format!("skipped-command:{child}")],
                            format!("{child} is a !BridgeCommand, which cannot run in production."),
                            "Deploy a service group without it.",
                        );
                        continue;
                    };
                    let mut process = self.group_member(name, (child, group), info);
                    let own = self.add_prerequisites(&info.common.prerequisites)?;
                    process.release.after =
                        [after.clone(), own, process.info.dependencies.all().cloned().collect()].concat();
                    self.add(process)?;
                }
            }
            ProjectCommandConfig::Command(info) if is_deployed_group => {
                let mut process = PlannedReleaseProcess::new(name, name, ReleaseProcessKind::Service, info);
                process.release.after.clone_from(&after);
                self.add(process)?;
            }
            _ if self.file.config.job_entries().any(|job| job == name) => {}
            _ if !self.file.config.include.is_empty() => {}
            ProjectCommandConfig::Command(info)
                if matches!(
                    command_line::words(&info.run)[..],
                    ["npm" | "pnpm" | "yarn", "install" | "ci", ..]
                ) =>
            {
                return Err(self.file.undecided(
                    &format!("the prerequisite {name:?} does not run in production, so node_modules would be missing"),
                    &format!("run `vagga {name}` and deploy with `include: [node_modules]` in {}, or replace the \
                              prerequisite with the build step !NpmDependencies", self.file.name),
                    "include: [node_modules]\n",
                ));
            }
            _ => self.problems.ask_to_accept(
                self.file,
                [format!("skipped-command:{name}")],
                format!("The prerequisite {name} does not run in production."),
                format!(
                    "In {}, list the files that it creates under `include`, or list it under `jobs` if it changes a \
                     database.",
                    self.file.name
                ),
            ),
        }
        after.extend(children);
        Ok(after)
    }

    fn group_member(
        &self,
        command: &'a str,
        child: (&str, &ServiceGroupConfig),
        info: &ServiceSpec,
    ) -> PlannedReleaseProcess {
        let kind = match info.job {
            true => ReleaseProcessKind::Job,
            false => ReleaseProcessKind::Service,
        };
        let mut process = PlannedReleaseProcess::new(&process_name(child.0), command, kind, info);
        let dependencies = &mut process.info.dependencies;
        for names in [
            &mut dependencies.after,
            &mut dependencies.after_start,
            &mut dependencies.restart_with,
        ] {
            *names = process_names(names);
        }
        process.child = Some(child.0.into());
        process.requests_healthcheck = is_healthcheck_requested(child.0, info, child.1);
        let compose = &self.project.compose;
        if let (Some(service), true) = (
            compose.services.get(child.0),
            self.project.is_compose_group(command),
        ) {
            process.compose = Some(service.clone());
            process.proxy = ProxyLabels::read(compose, service);
        }
        process
    }

    /// Turns the Compose services with `restart: "no"` into jobs, unless they are evidently servers.
    fn mark_one_shot_services(&mut self) {
        let never_restarts = |process: &PlannedReleaseProcess| {
            process.is_service()
                && process
                    .declared()
                    .is_some_and(|declared| declared.never_restarts())
        };
        let is_server = |process: &PlannedReleaseProcess| {
            process
                .info
                .network
                .as_ref()
                .is_some_and(|network| !network.ports.is_empty())
                || process
                    .declared()
                    .is_some_and(|declared| !declared.exposed_ports().is_empty())
                || process
                    .info
                    .checks
                    .healthcheck
                    .as_ref()
                    .is_some_and(|check| !check.disable)
        };
        // A project that gives this policy to its servers does not use it to mark one-shot services.
        let is_general_policy = self.processes.iter().all(never_restarts)
            || self
                .processes
                .iter()
                .any(|process| never_restarts(process) && is_server(process));
        if is_general_policy {
            return;
        }
        let config = &self.file.config;
        for process in self
            .processes
            .iter_mut()
            .filter(|process| never_restarts(process))
        {
            let name = &process.name;
            let mut listed = config.job_entries().chain(config.schedule.keys());
            if !config.instances.contains_key(name) && !listed.any(|entry| process_name(entry) == *name) {
                process.release.kind = ReleaseProcessKind::Job;
                self.notes.info(format!(
                    "{name} runs as a job, because it has `restart: \"no\"`; if it never exits, add \
                     `instances: {{{name}: 1}}` to {}",
                    self.file.name
                ));
            }
        }
    }

    fn add_prerequisites(&mut self, names: &[String]) -> Result<Vec<String>, Refusal> {
        let services = names.iter().map(|name| self.add_services(name, false));
        Ok(services.collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn add(&mut self, process: PlannedReleaseProcess) -> Result<(), Refusal> {
        let name = &process.name;
        let problem = match self.processes.iter().find(|other| other.name == *name) {
            Some(other) if other.command == process.command && other.child != process.child => {
                let other = other.child.as_ref().unwrap_or(name);
                format!("{other} has the same name in production, which has neither dots nor capitals")
            }
            Some(other) => format!("both {} and {} define it", other.command, process.command),
            None if process.child.is_none() && process_name(name) != *name => {
                "the name of a command can have neither dots nor capitals".into()
            }
            None if !is_process_name(name) => {
                "its name must consist of at most 48 letters, digits, \".\", \"-\" and \"_\", start with a \
                letter or digit, and not end like \"web.1\""
                    .into()
            }
            None => {
                self.processes.push(process);
                return Ok(());
            }
        };
        Err(VaggaError::new(format!("cannot deploy {name:?}: {problem}"))
            .with_hint(format!("rename it in {}", process.location()))
            .into())
    }

    fn names(&self, filter: impl Fn(&PlannedReleaseProcess) -> bool) -> Vec<&str> {
        let processes = self.processes.iter().filter(|process| filter(process));
        processes.map(|process| process.name.as_str()).collect()
    }

    /// Returns the project's `!Command`s.
    fn commands(&self) -> impl Iterator<Item = (&'a str, &'a ServiceSpec)> + use<'a> {
        self.config
            .commands
            .iter()
            .filter_map(|(name, command)| match command {
                ProjectCommandConfig::Command(info) => Some((name.as_str(), info)),
                _ => None,
            })
    }

    /// Returns the services whose settings a job can use. As with `docker compose run`, their profile may be inactive.
    fn job_sources(&self) -> Vec<PlannedReleaseProcess> {
        let mut sources = Vec::from_iter(
            self.processes
                .iter()
                .filter(|process| process.child.is_some() && !process.is_copy())
                .cloned(),
        );
        for (name, command) in self
            .config
            .commands
            .iter()
            .filter(|(name, _)| self.project.is_compose_group(name))
        {
            let ProjectCommandConfig::Supervise(group) = command else {
                continue;
            };
            for (child, definition) in &group.children {
                let ServiceCommandConfig::Command(info) = definition else {
                    continue;
                };
                if sources.iter().all(|source| source.name != process_name(child)) {
                    let mut process = self.group_member(name, (child, group), info);
                    process.release.after = process.info.dependencies.all().cloned().collect();
                    sources.push(process);
                }
            }
        }
        sources
    }

    /// Turns the entry at `path` of `setup`, `jobs` or `schedule` into a process of `kind`.
    fn add_entry(
        &mut self,
        path: &[&str],
        entry: &str,
        kind: ReleaseProcessKind,
    ) -> Result<&mut PlannedReleaseProcess, Refusal> {
        let file = self.file;
        let parse = || ServiceJobEntry::parse(entry).map_err(|reason| file.error(path, &reason));
        if entry.trim_start().starts_with('-') {
            let job = parse()?;
            let sources = self.job_sources();
            let known = Vec::from_iter(sources.iter().map(|source| source.name.as_str()));
            let name = process_name(&job.service);
            file.check_name(path, "service", &name, &known)?;
            if job.command_words().is_empty() {
                return Err(file
                    .error(path, "a job without an entry point needs a command")
                    .into());
            }
            if let Some(service) = sources.into_iter().find(|source| source.name == name) {
                self.add_service_job(service, &job)?;
            }
            return Ok(self.convert(self.processes.len() - 1, kind));
        }
        let words: Vec<&str> = entry.split_whitespace().collect();
        let (first, arguments) = words.split_first().unwrap_or((&"", &[]));
        let service_name = process_name(first);
        let is_command = self.commands().any(|(name, _)| name == *first);
        let first = if is_command { first } else { &service_name.as_str() };
        let sources = self.job_sources();
        let mut known = BTreeSet::from_iter(sources.iter().map(|source| source.name.as_str()));
        known.extend(self.commands().map(|(name, _)| name));
        self.file
            .check_name(path, "command or service", first, &Vec::from_iter(known))?;
        let is_convertible = |process: &PlannedReleaseProcess| {
            process.name == *first
                && arguments.is_empty()
                && !process.release.is_setup
                && (process.is_service() || process.release.kind == kind)
        };
        let existing = self.processes.iter().position(is_convertible);
        if existing.is_none() {
            let command = self.commands().find(|(name, _)| name == first);
            if let Some((command, info)) = command {
                self.add_command_job(command, info, arguments, kind)?;
            } else if let Some(service) = sources.into_iter().find(|source| source.name == *first) {
                self.add_service_job(service, &parse()?)?;
            }
        }
        Ok(self.convert(existing.unwrap_or(self.processes.len() - 1), kind))
    }

    /// Turns a process into a job or a scheduled command.
    fn convert(&mut self, index: usize, kind: ReleaseProcessKind) -> &mut PlannedReleaseProcess {
        let process = &mut self.processes[index];
        process.release.kind = kind;
        process.info.checks.ready = None;
        process.info.checks.health = None;
        process
    }

    fn add_command_job(
        &mut self,
        command: &'a str,
        info: &ServiceSpec,
        arguments: &[&str],
        kind: ReleaseProcessKind,
    ) -> Result<(), Refusal> {
        let mut name = jobs::name(command, arguments);
        // A scheduled command with only options must not displace the command that users run.
        let is_taken = |name: &str| {
            self.names(|_| true).contains(&name) || kind == ReleaseProcessKind::Command && name == command
        };
        if is_taken(&name) {
            name = jobs::unique_name(&name, is_taken);
        }
        let mut process = PlannedReleaseProcess::new(&name, command, kind, info);
        append_arguments(&mut process.info.run, arguments);
        if kind == ReleaseProcessKind::Job {
            process.release.after = self.add_prerequisites(&info.common.prerequisites)?;
            let stores = self.names(|other| other.is_service() && other.is_known_database());
            process.release.after.extend(stores.into_iter().map(String::from));
        }
        self.add(process)
    }

    /// As with `docker compose run`, the arguments replace only the command of the service, not its entry point.
    fn add_service_job(
        &mut self,
        mut job: PlannedReleaseProcess,
        entry: &ServiceJobEntry,
    ) -> Result<(), Refusal> {
        let arguments = &entry.command_words();
        let is_taken = |name: &str| {
            self.names(|_| true).contains(&name)
                || self.config.commands.contains_key(name)
                || !arguments.is_empty() && name == job.name
        };
        job.name = jobs::unique_name(&jobs::name(&job.name, arguments), is_taken);
        match &mut job.info.run {
            _ if arguments.is_empty() => {}
            CommandScriptOrArgv::Image(image) => {
                if entry.entrypoint.is_some() {
                    image.entrypoint = Some(Vec::new());
                }
                image.command = Some(arguments.clone());
            }
            run => *run = CommandScriptOrArgv::Command(arguments.clone()),
        }
        job.info.checks.healthcheck = None;
        if !arguments.is_empty() {
            job.info.post_start.clear();
            job.info.pre_stop.clear();
        }
        job.info.common.pass_tcp_socket = None;
        job.release.is_setup = false;
        job.release.schedule = None;
        self.add(job)
    }

    fn add_jobs(&mut self) -> Result<(), Refusal> {
        let config = &self.file.config;
        let mut previous = None;
        let lists = [
            ("setup", &config.setup),
            ("jobs", &config.jobs),
            (LATE_SETUP_KEY, &config.setup_after_jobs),
        ];
        for (key, entries) in lists {
            for (number, entry) in entries.iter().enumerate() {
                let path = [key, &number.to_string()];
                if key == LATE_SETUP_KEY && config.jobs.contains(entry) {
                    let error = self
                        .file
                        .error(&path, "this entry already runs before each release");
                    return Err(error.with_hint("remove it here or from `jobs`").into());
                }
                let job = self.add_entry(&path, entry, ReleaseProcessKind::Job)?;
                let name = job.name.clone();
                job.release.is_setup = key != "jobs";
                job.release.after.extend(
                    previous
                        .replace(name.clone())
                        .filter(|previous| *previous != name),
                );
                if jobs::comes_after(&self.processes, &name, &name) {
                    let error = self.file.error(
                        &path,
                        &format!("an earlier entry depends on {name}, so neither could start"),
                    );
                    return Err(error.with_hint(format!("list {name} before that entry")).into());
                }
                if key == LATE_SETUP_KEY {
                    jobs::wait_for_unlisted_jobs(&mut self.processes, &name, entries);
                }
            }
        }
        Ok(())
    }

    /// Adds the entries of `schedule`, except for the plain command names, which `add_commands` handles.
    fn add_scheduled_services(&mut self) -> Result<(), Refusal> {
        for (entry, schedule) in &self.file.config.schedule {
            let path = ["schedule", entry];
            job_schedule::validate(schedule).map_err(|e| self.file.error(&path, &e))?;
            if self.commands().all(|(name, _)| name != entry)
                || self.names(|_| true).contains(&entry.as_str())
            {
                let release = &mut self.add_entry(&path, entry, ReleaseProcessKind::Command)?.release;
                release.schedule = Some(schedule.clone());
                release.after = Vec::new();
            }
        }
        Ok(())
    }

    /// Adds the entries of Compose's `jobs` as commands. The deploy file's `schedule` takes precedence over their own.
    fn add_compose_jobs(&mut self, group: &str) -> Result<(), Refusal> {
        let profile = group.strip_prefix(PROFILE_ALIAS_PREFIX);
        let project = self.project;
        if !self.visited.contains(UP_COMMAND) || !project.is_compose_group(UP_COMMAND) {
            return Ok(());
        }
        for job in project.compose.services_in_order() {
            let is_enabled = job.is_enabled || job.profiles.iter().any(|own| Some(own.as_str()) == profile);
            let Some(triggers) = job.triggers.as_ref().filter(|_| is_enabled) else {
                continue;
            };
            let name = process_name(&job.name);
            let listed = self.processes.iter().find(|process| process.name == name);
            if listed.is_some_and(|listed| listed.release.schedule.is_some() || triggers.cron.is_none()) {
                continue;
            }
            // `declarations` reports a job that cannot run.
            if let Some(mut process) = self.job_sources().into_iter().find(|source| source.name == name) {
                process.release.after = Vec::new();
                self.add_service_job(process, &ServiceJobEntry::default())?;
                let process = self.convert(self.processes.len() - 1, ReleaseProcessKind::Command);
                process.release.schedule.clone_from(&triggers.cron);
            }
        }
        Ok(())
    }

    /// Returns the Compose services that cannot run. `declarations` reports them with the reason.
    fn skipped_services(&self) -> Vec<String> {
        let services = self.project.compose.services.values();
        let skipped = services.filter(|service| service.is_enabled && service.skip_reason().is_some());
        skipped.map(|service| process_name(&service.name)).collect()
    }

    fn compose_services(&self) -> Vec<String> {
        self.project
            .compose
            .services
            .keys()
            .map(|name| process_name(name))
            .collect()
    }

    fn apply_instances(&mut self) -> Result<(), Refusal> {
        let file = self.file;
        let config = &self.file.config;
        let skipped = self.skipped_services();
        let compose_services = self.compose_services();
        let mut services = self.names(|process| process.is_service());
        services.extend(skipped.iter().map(String::as_str));
        for (name, count) in &config.instances {
            // A count of 0 can also leave out a job, or a Compose service that vagga cannot run.
            let mut known = self.names(|process| process.is_service() || *count == 0);
            if *count == 0 {
                known.extend(compose_services.iter().map(String::as_str));
            }
            known.extend(skipped.iter().map(String::as_str));
            file.check_name(&["instances", name], "service", name, &known)?;
        }
        for name in config.ports.keys() {
            file.check_name(&["ports", name], "service", name, &services)?;
        }
        if let Some(name) = &config.public {
            let mut running = services.clone();
            running.retain(|name| config.instances.get(*name) != Some(&0));
            file.check_name(&["public"], "service", name, &running)?;
        }
        for (index, name) in config.start_first.iter().enumerate() {
            file.check_name(&["start-first", &index.to_string()], "service", name, &services)?;
        }
        super::replicas::check(file, &services)?;
        for (index, name) in config.once.iter().enumerate() {
            file.check_name(&["once", &index.to_string()], "service", name, &services)?;
            if config.instances.get(name).is_some_and(|count| *count > 1) {
                let error = file.error(&["instances", name], &format!("{name} is listed under `once`"));
                return Err(error
                    .with_hint("set its instances to 1, or remove it from `once`")
                    .into());
            }
        }
        for process in &mut self.processes {
            let applies = |count: &u32| {
                let leaves_out = *count == 0 && !process.is_copy() && process.release.schedule.is_none();
                process.is_service() || leaves_out
            };
            let replicas = process
                .declared()
                .and_then(|declared| declared.replicas)
                .filter(applies);
            process.release.instances = config
                .instances
                .get(&process.name)
                .copied()
                .or(replicas)
                .unwrap_or(1);
            process.release.once = config.once.contains(&process.name);
            if config.replicated.contains(&process.name) {
                process.release.is_replicated = true;
                process.release.instances = process.release.instances.min(1);
            }
        }
        super::pre_start::follow_services(&mut self.processes, config);
        self.processes.retain(|process| process.release.instances > 0);
        if self.processes.is_empty() {
            let error = file.error(&["instances"], "the release has no services");
            return Err(error
                .with_hint("choose another `group`, or give a service at least one instance")
                .into());
        }
        let deployed: Vec<String> = self.processes.iter().map(|p| p.name.clone()).collect();
        for PlannedReleaseProcess { name, release, .. } in &mut self.processes {
            release
                .after
                .retain(|other| other != name && deployed.contains(other));
            release.after.sort();
            release.after.dedup();
        }
        Ok(())
    }

    /// Adds the scheduled commands, and the other commands of the deployed containers.
    fn add_commands(&mut self) -> Result<(), Refusal> {
        let schedules = &self.file.config.schedule;
        let taken = self.names(|_| true);
        let available: Vec<_> = self
            .commands()
            .filter(|(name, _)| !taken.contains(name))
            .collect();
        let containers: Vec<String> = self.processes.iter().map(|p| p.info.container.clone()).collect();
        for (name, info) in available {
            let mut process = PlannedReleaseProcess::new(name, name, ReleaseProcessKind::Command, info);
            process.release.schedule = schedules.get(name).cloned();
            let is_offered = containers.contains(&info.container)
                && is_process_name(name)
                && !self.is_local_only(name, info);
            if is_offered || process.release.schedule.is_some() {
                self.add(process)?;
            }
        }
        Ok(())
    }

    /// Returns whether a command would damage production data: it initializes a volume, or it expects the
    /// services of an isolated network, as tests do.
    fn is_local_only(&self, name: &str, info: &ServiceSpec) -> bool {
        let mut prerequisites = info
            .common
            .prerequisites
            .iter()
            .filter_map(|name| self.config.command(name));
        prerequisites.any(|(_, command)| command.common().isolate_network)
            || references::volumes(self.config).any(|volume| {
                matches!(volume, VaggaVolumeConfig::Persistent(options)
                    if options.init_command.as_deref() == Some(name))
            })
    }

    fn apply_settings(&mut self) -> Result<(), Refusal> {
        let file = self.file;
        // The struct is spelled out, so that a new key does not compile until it is applied here or assigned to
        // another step. The nodes treat each field of `ReleaseProcess` in the same way.
        let ApplicationDeployConfig {
            instances,
            run,
            memory,
            extra_variables,
            // The earlier steps of the planner apply these keys.
            group: _,
            compose: _,
            setup: _,
            jobs: _,
            setup_after_jobs: _,
            schedule: _,
            once: _,
            replicated: _,
            // `job_times` applies these keys.
            timeout: _,
            time_zone: _,
            // `public_service`, `ports` and `declarations` apply these keys.
            public: _,
            ports: _,
            ignore: _,
            // `data_store`, `readiness` and `export` apply these keys.
            data_stores: _,
            restart_unhealthy: _,
            rollback_on_errors: _,
            // `production_values` applies these keys.
            environ: _,
            secrets: _,
            env_files: _,
            env_file_texts: _,
            // `mounts` and `project_files` apply these keys.
            mounts: _,
            volume_names: _,
            writable: _,
            secret_files: _,
            private_files: _,
            start_first: _,
            include: _,
        } = &file.config;
        let skipped = self.skipped_services();
        let compose_services = self.compose_services();
        let mut known = self.names(|_| true);
        known.extend(instances.keys().map(String::as_str));
        known.extend(skipped.iter().map(String::as_str));
        let run_names = run.keys().map(|name| ("run", name));
        for (key, name) in run_names.chain(memory.keys().map(|name| ("memory", name))) {
            file.check_name(&[key, name], "service or command", name, &known)?;
        }
        // A job has the variables of the service that it comes from.
        let mut receivers = self.names(|process| !process.is_copy());
        receivers.extend(instances.keys().chain(&compose_services).map(String::as_str));
        let receivers = Vec::from_iter(BTreeSet::from_iter(receivers));
        for (service, names) in extra_variables {
            let path = ["extra-variables", service];
            file.check_name(&path, "service or command", service, &receivers)?;
            let has_value = |name: &String| {
                file.config.environ.contains_key(name) || file.config.secrets.contains_key(name)
            };
            if let Some(name) = names.iter().find(|name| !has_value(name)) {
                return Err(file
                    .error(&path, &format!("{name} has no production value"))
                    .with_hint(format!(
                        "set it under `environ`, or run `{}`",
                        file.secret_command(name)
                    ))
                    .into());
            }
        }
        for process in &mut self.processes {
            process.release.memory = memory
                .get(&process.name)
                .or(memory.get(&process.original_name))
                .copied();
            match (run.get(&process.name), &mut process.info.run) {
                (None, _) => {}
                // As in a Compose file, the image's entrypoint, user and working directory still apply.
                (Some(CommandScriptOrArgv::Command(argv)), CommandScriptOrArgv::Image(image)) => {
                    image.command = Some(argv.clone())
                }
                (Some(CommandScriptOrArgv::Shell(script)), CommandScriptOrArgv::Image(image)) => {
                    image.command = Some(vec!["/bin/sh".into(), "-c".into(), script.clone()])
                }
                (Some(replacement), run) => *run = replacement.clone(),
            }
        }
        Ok(())
    }
}

fn append_arguments(run: &mut CommandScriptOrArgv, arguments: &[&str]) {
    let words = arguments.iter().map(ToString::to_string);
    match run {
        _ if arguments.is_empty() => {}
        CommandScriptOrArgv::Command(argv) => argv.extend(words),
        CommandScriptOrArgv::Image(image) => image.command = Some(words.collect()),
        CommandScriptOrArgv::Shell(script) => {
            let quoted: Vec<String> = words.map(|word| shell_quote_if_needed(&word)).collect();
            *script = format!("set -- {}\n{script}", quoted.join(" "));
        }
    }
}
