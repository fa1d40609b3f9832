//! Runs a one-off command in a new container with the settings of a service, like `docker compose run`.
//!
//! If the service has its own network namespace, the command runs in that of the group's bridge. It reaches all
//! services from there, and takes neither the address nor the published ports of the running service.

use vagga_base::anonymous_volume::base_group_name;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::command::{CommonCommandOptions, RootfsWriteMode};
use vagga_project::config::{
    CommandScriptOrArgv, ContainerCommandConfig, ServiceCommandConfig, ServiceGroupConfig, VaggaProject,
};
use vagga_project::storage::ProjectStorage;

use super::planning::addresses;
use super::planning::spec::{check_external_volumes, InvocationWideSettings};
use super::running_groups::RunningServiceGroups;
use super::session::{InteractiveDefaults, ServiceSettingOverrides};
use super::setup::group_network::ServiceGroupNetwork;
use super::setup::registry::RegisteredServiceGroup;
use super::setup::transient::TransientRootfs;
use super::supervision::background::{request_network, PrerequisiteServices};
use super::supervision::service_starter::ServiceGroupPlanner;
use super::supervision::single;

/// A service and the group that defines it.
pub struct ConfiguredService<'a> {
    pub group_name: &'a str,
    pub group: &'a ServiceGroupConfig,
    pub name: &'a str,
    pub config: &'a ContainerCommandConfig,
}

impl ConfiguredService<'_> {
    /// Returns the running instance of the service's group, or of another Compose profile of that group.
    pub fn running_group<'a>(&self, groups: &'a RunningServiceGroups) -> Option<&'a RegisteredServiceGroup> {
        let base_name = base_group_name(self.group_name);
        groups
            .iter()
            .filter(|group| !group.record.single && base_group_name(group.name()) == base_name)
            .min_by_key(|group| group.name() != self.group_name)
    }
}

/// The differences between a one-off command and its service.
pub struct OneOffCommand<'a> {
    /// Replaces the image's entrypoint. An empty string removes it.
    pub entrypoint: Option<&'a str>,
    /// Replaces the service's command unless it is empty.
    pub argv: &'a [String],
    pub writable: bool,
    pub overrides: ServiceSettingOverrides,
}

impl OneOffCommand<'_> {
    fn apply_to(&self, service: &ContainerCommandConfig) -> Result<ContainerCommandConfig, VaggaError> {
        let mut config = service.clone();
        config.common = CommonCommandOptions::default();
        config.work_dir = self.overrides.work_dir.clone().or(config.work_dir);
        (config.ready, config.health, config.healthcheck) = (None, None, None);
        if self.writable {
            config.write_mode = RootfsWriteMode::transient_hard_link_copy;
        }
        match &mut config.run {
            CommandScriptOrArgv::Image(image) => {
                if let Some(program) = self.entrypoint {
                    image.entrypoint = Some(Vec::from_iter((!program.is_empty()).then(|| program.into())));
                    image.command = None;
                }
                if !self.argv.is_empty() {
                    image.command = Some(self.argv.to_vec());
                }
                if let Some(user) = &self.overrides.user {
                    image.user = Some(user.clone());
                    (config.user_id, config.group_id, config.external_user_id) = (0, 0, None);
                }
            }
            _ if self.entrypoint.is_some() || self.overrides.user.is_some() => {
                return Err(
                    VaggaError::new("--entrypoint and --user need a service with `run: !Image`")
                        .with_hint("start the service and use `vagga _exec --user`"),
                );
            }
            _ if self.argv.is_empty() => {}
            run => *run = CommandScriptOrArgv::Command(self.argv.to_vec()),
        }
        Ok(config)
    }
}

/// Runs `command` and returns its exit code. The service's containers must be up to date.
pub fn run(
    project: &VaggaProject,
    storage: &ProjectStorage,
    globals: &VaggaGlobalOptions,
    service: &ConfiguredService<'_>,
    command: &OneOffCommand<'_>,
) -> Result<u8, VaggaError> {
    check_external_volumes(project)?;
    let context = InvocationWideSettings {
        project,
        storage,
        globals,
        caller_env: &std::env::vars_os().collect::<Vec<_>>(),
        command: Some(service.group_name),
        service: None,
        name_resolution: None,
        one_off_volumes: None,
    };
    let scratch =
        TransientRootfs::create(&project.root, storage, &context.image(&service.config.container)?)?;
    let volumes = scratch.dir();
    let context = InvocationWideSettings {
        one_off_volumes: Some(&volumes),
        ..context
    };
    let groups = RunningServiceGroups::for_project(project)?;
    let running = service.running_group(&groups);
    let assigned = addresses::keep_assigned(project, service.group_name, running.map(|group| &group.record));
    let group = super::keep_running::group_config(&assigned, service.group_name)?;
    let config = group
        .children
        .get(service.name)
        .map_or(service.config, ServiceCommandConfig::info);
    let service = ConfiguredService {
        group,
        config,
        ..*service
    };
    let config = ServiceCommandConfig::Command(command.apply_to(service.config)?);
    let mut children = vec![(service.name, &config)];
    if running.is_some() {
        let all = service
            .group
            .children
            .iter()
            .map(|(name, child)| (name.as_str(), child));
        children.extend(all.filter(|(name, _)| *name != service.name));
    }
    let isolate = globals.isolate_network || service.group.common.isolate_network;
    let network = ServiceGroupNetwork::new(&children, isolate, service.group.keeps_running())?;
    let planner = ServiceGroupPlanner {
        context: &context,
        name: service.group_name,
        children: &children,
        network: network.as_ref(),
        variables: &command.overrides.environ,
    };
    let mut process = planner.plan(0, config.info())?;
    process.interactive = InteractiveDefaults::detect();
    process.isolate_network = isolate;
    let (namespaces, _network_guard) = match (running, &network) {
        // Unlike other services of its group, this one uses the host's network.
        (_, Some(_)) if service.config.network.is_none() => (None, None),
        (Some(group), _) => (request_network(group)?, None),
        (None, Some(network)) => {
            let created = network.create_namespaces(std::slice::from_ref(&process.maps))?;
            (
                created
                    .service_namespaces(0)
                    .with_action("join the service's network")?,
                Some(created),
            )
        }
        (None, None) => (None, None),
    };
    let prerequisites = PrerequisiteServices {
        services: &[],
        network: namespaces.as_ref(),
    };
    single::run(process, &config.info().common, &prerequisites, || None)
}
