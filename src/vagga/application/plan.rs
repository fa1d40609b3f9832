//! Chooses the services, jobs and commands of a release. This module needs no image, so that its errors come
//! before the build.

use std::collections::BTreeSet;

use common::application::job_schedule;
use common::application::process::{is_process_name, ReleaseProcess, ReleaseProcessKind};

use super::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile};
use super::rules::DeploymentRules;
use super::servers;
use crate::config::command::ImageEntrypointOptions;
use crate::config::{
    references, CommandScriptOrArgv, ContainerCommandConfig, ProjectCommandConfig, ProjectConfig,
    ServiceCommandConfig, ServiceGroupConfig, VaggaProject, VaggaVolumeConfig,
};
use crate::failure::VaggaError;
use crate::import::compose::declared::DeclaredService;
use crate::run::planning::service_mounts::DefaultMountConvention;
use crate::storage::AnonymousVolumeOwner;
use crate::to_lithos::release_settings::ReleaseSettings;
use crate::to_lithos::{is_test_name, shell_quote};

/// Names of the commands that start the server in a project without a service group of its own.
const SERVER_COMMANDS: [&str; 4] = ["run", "start", "serve", "dev"];

/// A service, job or command of a release.
#[derive(Clone)]
pub struct PlannedReleaseProcess<'a> {
    pub name: String,
    /// The top-level command or service group that defines the process.
    pub command: &'a str,
    /// The service's name and group, if a service group defines the process.
    pub child: Option<(&'a str, &'a ServiceGroupConfig)>,
    /// The definition from `vagga.yaml`, which later steps adapt to production.
    pub info: ContainerCommandConfig,
    pub release: ReleaseProcess,
    /// All TCP ports on which a service is known to listen.
    pub ports: Vec<u16>,
    /// The Compose service that the process comes from.
    pub declared: Option<&'a DeclaredService>,
    pub settings: ReleaseSettings,
    /// The process whose settings a command behind `_run` has, and otherwise `name`.
    pub original_name: String,
}

impl<'a> PlannedReleaseProcess<'a> {
    fn new(name: &str, command: &'a str, kind: ReleaseProcessKind, info: &ContainerCommandConfig) -> Self {
        PlannedReleaseProcess {
            name: name.into(),
            command,
            child: None,
            info: info.clone(),
            release: ReleaseProcess {
                kind,
                image: info.container.clone(),
                instances: 1,
                ..ReleaseProcess::default()
            },
            ports: Vec::new(),
            declared: None,
            settings: ReleaseSettings::default(),
            original_name: name.into(),
        }
    }

    pub fn is_service(&self) -> bool {
        self.release.kind == ReleaseProcessKind::Service
    }

    /// Returns whether the process comes from a Compose file, directly or through a saved translation.
    pub fn is_from_compose(&self) -> bool {
        DefaultMountConvention::of(&self.info).hides_project()
    }

    /// Returns the place of the process's definition, for messages.
    pub fn location(&self) -> &str {
        self.declared.map_or("vagga.yaml", |declared| &declared.location)
    }

    pub fn volume_owner(&self) -> AnonymousVolumeOwner<'a> {
        match self.child {
            Some((service, _)) => AnonymousVolumeOwner::service(self.command, service),
            None => AnonymousVolumeOwner::command(self.command),
        }
    }

    /// Returns whether the process runs only when a user requests it.
    pub fn is_on_demand(&self) -> bool {
        self.release.kind == ReleaseProcessKind::Command && self.release.schedule.is_none()
    }
}

/// Returns the name of the command that runs any program with the settings of the service or container `name`.
pub fn run_command_name(name: &str) -> String {
    let is_invalid = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    format!("run-{}", name.to_lowercase().replace(is_invalid, "-"))
}

/// Returns the processes of the release: first the services and jobs, then the commands.
pub fn select<'a>(
    project: &'a VaggaProject,
    file: &ApplicationDeployFile,
    rules: DeploymentRules,
) -> Result<Vec<PlannedReleaseProcess<'a>>, VaggaError> {
    let config = &project.config;
    let mut planner = ReleasePlanner {
        project,
        rules,
        config,
        file,
        processes: Vec::new(),
        visited: BTreeSet::new(),
    };
    let group = choose_group(config, file)?;
    planner.add_services(group, true)?;
    planner.mark_one_shot_services();
    planner.add_jobs()?;
    planner.apply_instances()?;
    planner.add_commands()?;
    planner.apply_settings()?;
    planner.add_run_commands();
    super::job_times::apply(file, &mut planner.processes)?;
    Ok(planner.processes)
}

fn choose_group<'a>(config: &'a ProjectConfig, file: &ApplicationDeployFile) -> Result<&'a str, VaggaError> {
    let commands = config
        .commands
        .iter()
        .map(|(name, command)| (name.as_str(), command));
    let commands =
        commands.filter(|(_, command)| !matches!(command, ProjectCommandConfig::CapsuleCommand(_)));
    let all: Vec<&str> = commands.clone().map(|(name, _)| name).collect();
    if let Some(group) = &file.config.group {
        let name = config.command(group).map_or(group.as_str(), |(name, _)| name);
        file.check_name(&["group"], "service group or command", name, &all)?;
        return Ok(all.into_iter().find(|other| *other == name).unwrap_or_default());
    }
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
    let names: Vec<&str> = candidates.iter().map(|(name, _)| *name).collect();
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
    rules: DeploymentRules,
    config: &'a ProjectConfig,
    file: &'f ApplicationDeployFile,
    processes: Vec<PlannedReleaseProcess<'a>>,
    /// The commands and groups that `add_services` has reached.
    visited: BTreeSet<&'a str>,
}

impl<'a> ReleasePlanner<'a, '_> {
    /// Adds the services of the command or group `name` and of its prerequisites. Returns the names of the
    /// services that a dependent command must wait for.
    fn add_services(&mut self, name: &str, is_deployed_group: bool) -> Result<Vec<String>, VaggaError> {
        let Some((name, command)) = self.config.command(name) else {
            return Ok(Vec::new());
        };
        let children = match command {
            ProjectCommandConfig::Supervise(group) => group.children.keys().cloned().collect(),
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
                        log::warn!("{child}: not deployed, because it is a !BridgeCommand");
                        continue;
                    };
                    let kind = match info.job {
                        true => ReleaseProcessKind::Job,
                        false => ReleaseProcessKind::Service,
                    };
                    let mut process = PlannedReleaseProcess::new(child, name, kind, info);
                    process.child = Some((child, group));
                    process.declared = self
                        .project
                        .compose
                        .services
                        .get(child)
                        .filter(|_| self.project.is_compose_group(name));
                    let own = self.add_prerequisites(&info.common.prerequisites)?;
                    process.release.after =
                        [after.clone(), own, info.dependencies().cloned().collect()].concat();
                    self.add(process)?;
                }
            }
            ProjectCommandConfig::Command(info) if is_deployed_group => {
                let mut process = PlannedReleaseProcess::new(name, name, ReleaseProcessKind::Service, info);
                process.release.after.clone_from(&after);
                self.add(process)?;
            }
            _ if self.file.config.jobs.iter().any(|job| job == name) => {}
            _ if !self.file.config.include.is_empty() => {}
            ProjectCommandConfig::Command(info)
                if matches!(
                    servers::words(&info.run)[..],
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
            _ => log::warn!(
                "{name}: this prerequisite does not run in production; in {}, list the files that it creates \
                 under `include`, or list it under `jobs` if it changes a database",
                self.file.name
            ),
        }
        after.extend(children);
        Ok(after)
    }

    /// Turns the Compose services with `restart: "no"` into jobs, unless they are evidently servers.
    fn mark_one_shot_services(&mut self) {
        let never_restarts = |process: &PlannedReleaseProcess| {
            process.is_service() && process.declared.is_some_and(|declared| declared.never_restarts)
        };
        let is_server = |process: &PlannedReleaseProcess| {
            process
                .info
                .network
                .as_ref()
                .is_some_and(|network| !network.ports.is_empty())
                || process
                    .declared
                    .is_some_and(|declared| !declared.exposed_ports.is_empty())
                || process
                    .info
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
        if self.rules == DeploymentRules::V0_11 || is_general_policy {
            return;
        }
        let config = &self.file.config;
        for process in self
            .processes
            .iter_mut()
            .filter(|process| never_restarts(process))
        {
            let name = &process.name;
            if !config.instances.contains_key(name) && !config.jobs.contains(name) {
                process.release.kind = ReleaseProcessKind::Job;
                common::report!(
                    "{name} runs as a job, because it has `restart: \"no\"`; if it never exits, add \
                     `instances: {{{name}: 1}}` to {}",
                    self.file.name
                );
            }
        }
    }

    fn add_prerequisites(&mut self, names: &[String]) -> Result<Vec<String>, VaggaError> {
        let services = names.iter().map(|name| self.add_services(name, false));
        Ok(services.collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn add(&mut self, process: PlannedReleaseProcess<'a>) -> Result<(), VaggaError> {
        let name = &process.name;
        let problem = match self.processes.iter().find(|other| other.name == *name) {
            Some(other) => format!("both {} and {} define it", other.command, process.command),
            None if !is_process_name(name) => {
                "its name must consist of at most 48 lowercase letters, digits, \
                \"-\" and \"_\", and start with a letter or digit"
                    .into()
            }
            None => {
                self.processes.push(process);
                return Ok(());
            }
        };
        Err(VaggaError::new(format!("cannot deploy {name:?}: {problem}"))
            .with_hint(format!("rename it in {}", process.location())))
    }

    fn names(&self, filter: impl Fn(&PlannedReleaseProcess) -> bool) -> Vec<&str> {
        let processes = self.processes.iter().filter(|process| filter(process));
        processes.map(|process| process.name.as_str()).collect()
    }

    /// Returns the project's `!Command`s.
    fn commands(&self) -> impl Iterator<Item = (&'a str, &'a ContainerCommandConfig)> {
        self.config
            .commands
            .iter()
            .filter_map(|(name, command)| match command {
                ProjectCommandConfig::Command(info) => Some((name.as_str(), info)),
                _ => None,
            })
    }

    fn add_jobs(&mut self) -> Result<(), VaggaError> {
        let mut previous = None;
        for (index, job) in self.file.config.jobs.iter().enumerate() {
            let words: Vec<&str> = job.split_whitespace().collect();
            let (first, arguments) = words.split_first().unwrap_or((&"", &[]));
            let mut known = self.names(|_| arguments.is_empty());
            known.extend(self.commands().map(|(name, _)| name));
            let path = ["jobs", &index.to_string()];
            self.file.check_name(&path, "command or service", first, &known)?;
            // Options such as `--noinput` are left out of the job's name.
            let mut name_parts = vec![first.trim_start_matches('_').to_owned()];
            let arguments_in_name = arguments.iter().map(|word| word.replace([':', '.'], "-"));
            name_parts.extend(arguments_in_name.filter(|word| is_process_name(word)));
            let name = name_parts.join("-");
            let is_new = !arguments.is_empty() || !self.names(|_| true).contains(first);
            let command = self.commands().find(|(name, _)| name == first);
            if let Some((command, info)) = command.filter(|_| is_new) {
                let mut process = PlannedReleaseProcess::new(&name, command, ReleaseProcessKind::Job, info);
                append_arguments(&mut process.info.run, arguments);
                process.release.after = self.add_prerequisites(&info.common.prerequisites)?;
                let stores = self.names(|other| other.is_service() && servers::is_data_store(other));
                process.release.after.extend(stores.into_iter().map(String::from));
                self.add(process)?;
            }
            if let Some(process) = self.processes.iter_mut().find(|process| process.name == name) {
                process.release.kind = ReleaseProcessKind::Job;
                (process.info.ready, process.info.health) = (None, None);
                process.release.after.extend(previous.replace(name));
            }
        }
        Ok(())
    }

    fn apply_instances(&mut self) -> Result<(), VaggaError> {
        let (file, config) = (self.file, &self.file.config);
        let services = self.names(|process| process.is_service());
        for (name, count) in &config.instances {
            // A count of 0 can also leave out a job, or a Compose service that vagga cannot run.
            let mut known = self.names(|process| process.is_service() || *count == 0);
            known.extend(
                self.project
                    .compose
                    .services
                    .keys()
                    .filter(|_| *count == 0)
                    .map(String::as_str),
            );
            file.check_name(&["instances", name], "service", name, &known)?;
        }
        for name in config.ports.keys() {
            file.check_name(&["ports", name], "service", name, &services)?;
        }
        if let Some(name) = &config.public {
            let running =
                self.names(|process| process.is_service() && config.instances.get(&process.name) != Some(&0));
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
                return Err(error.with_hint("set its instances to 1, or remove it from `once`"));
            }
        }
        for process in &mut self.processes {
            let declared = process.declared.filter(|_| self.rules != DeploymentRules::V0_11);
            let replicas = declared
                .and_then(|declared| declared.replicas)
                .filter(|count| process.is_service() || *count == 0);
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
        self.processes.retain(|process| process.release.instances > 0);
        if self.processes.is_empty() {
            let error = file.error(&["instances"], "the release has no services");
            return Err(error.with_hint("choose another `group`, or give a service at least one instance"));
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
    fn add_commands(&mut self) -> Result<(), VaggaError> {
        let schedules = &self.file.config.schedule;
        let taken = self.names(|_| true);
        let available: Vec<_> = self
            .commands()
            .filter(|(name, _)| !taken.contains(name))
            .collect();
        for (name, schedule) in schedules {
            let known: Vec<&str> = available.iter().map(|(name, _)| *name).collect();
            self.file
                .check_name(&["schedule", name], "command", name, &known)?;
            job_schedule::validate(schedule).map_err(|e| self.file.error(&["schedule", name], &e))?;
        }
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
    fn is_local_only(&self, name: &str, info: &ContainerCommandConfig) -> bool {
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

    fn apply_settings(&mut self) -> Result<(), VaggaError> {
        let file = self.file;
        // The struct is spelled out, so that a new key does not compile until it is applied here or assigned to
        // another step. The nodes treat each field of `ReleaseProcess` in the same way.
        let ApplicationDeployConfig {
            instances,
            run,
            memory,
            // The earlier steps of the planner apply these keys.
            group: _,
            compose: _,
            rules: _,
            jobs: _,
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
            // `production_values` applies these keys.
            environ: _,
            secrets: _,
            env_files: _,
            // `mounts` and `project_files` apply these keys.
            mounts: _,
            writable: _,
            secret_files: _,
            start_first: _,
            include: _,
        } = &file.config;
        let mut known = self.names(|_| true);
        known.extend(instances.keys().map(String::as_str));
        let run_names = run.keys().map(|name| ("run", name));
        for (key, name) in run_names.chain(memory.keys().map(|name| ("memory", name))) {
            file.check_name(&[key, name], "service or command", name, &known)?;
        }
        for process in &mut self.processes {
            process.settings.has_restart_backoff =
                process.is_service() && self.rules != DeploymentRules::V0_11;
            process.release.memory = memory.get(&process.name).copied();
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

    /// Adds the commands behind `_run`. Each has the user, environment variables and volumes of one service or job.
    /// A container whose name is no service's name stands for its first service.
    fn add_run_commands(&mut self) {
        let mut originals = self.processes.clone();
        originals.sort_by_key(|process| !process.is_service());
        let services = originals
            .iter()
            .filter(|process| process.release.kind != ReleaseProcessKind::Command);
        let by_service = services.map(|process| (&process.name, process));
        let by_container = originals.iter().map(|process| (&process.info.container, process));
        let project = self.project;
        for (name, original) in
            by_service.chain(by_container.filter(|(name, _)| !project.compose.services.contains_key(*name)))
        {
            let name = run_command_name(name);
            let kind = ReleaseProcessKind::Command;
            let mut process = PlannedReleaseProcess::new(&name, original.command, kind, &original.info);
            (process.child, process.declared) = (original.child, original.declared);
            process.original_name.clone_from(&original.name);
            process.info.run = match original.info.run.clone() {
                CommandScriptOrArgv::Image(image) => CommandScriptOrArgv::Image(ImageEntrypointOptions {
                    entrypoint: Some(vec!["env".into()]),
                    command: None,
                    ..image
                }),
                _ => CommandScriptOrArgv::Command(vec!["env".into()]),
            };
            process.info.common = Default::default();
            (process.info.ready, process.info.health) = (None, None);
            // The name is taken if the container has several processes.
            let _ = self.add(process);
        }
    }
}

fn append_arguments(run: &mut CommandScriptOrArgv, arguments: &[&str]) {
    let words = arguments.iter().map(ToString::to_string);
    match run {
        _ if arguments.is_empty() => {}
        CommandScriptOrArgv::Command(argv) => argv.extend(words),
        CommandScriptOrArgv::Image(image) => image.command = Some(words.collect()),
        CommandScriptOrArgv::Shell(script) => {
            let quoted: Vec<String> = words.map(|word| shell_quote(&word)).collect();
            *script = format!("set -- {}\n{script}", quoted.join(" "));
        }
    }
}
