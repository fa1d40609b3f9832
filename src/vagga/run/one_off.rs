//! Runs a one-off command in a new container with the settings of a service, like `docker compose run`.
//!
//! If the service has its own network namespace, the command gets another one on the bridge of the running group.
//! It takes the address and the published ports of the service only on request.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::PathBuf;

use common::service::{CommonCommandOptions, RootfsWriteMode, ServiceNetworkConfig};
use sys::process::ScopedChild;
use sys::process::signal_by_name;
use vagga_base::anonymous_volume::{AnonymousVolumeOwner, base_group_name};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::hostname::is_hostname;
use vagga_base::ids;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{
    CommandScriptOrArgv, ServiceCommandConfig, ServiceGroupConfig, ServiceSpec, VaggaProject,
    VaggaVolumeConfig,
};
use vagga_project::storage::ProjectStorage;

use super::network::forward::PublishedPorts;
use super::network::one_off::{OneOffLink, OneOffLinkRequest};
use super::network::topology::validate_service;
use super::planning::addresses;
use super::planning::conflicts::{ClaimedPortAndVolumes, ServiceGroupRecord};
use super::planning::spec::{InvocationWideSettings, check_external_volumes};
use super::planning::volumes::persistent_volume_names;
use super::running_groups::RunningServiceGroups;
use super::session::{InteractiveDefaults, ServiceSettingOverrides};
use super::setup::group_network::ServiceGroupNetwork;
use super::setup::registry::RegisteredServiceGroup;
use super::setup::service_record::{RecordedState, ServiceRecord};
use super::setup::transient::TransientRootfs;
use super::supervision::background::{PrerequisiteServices, request_network};
use super::supervision::service_starter::ServiceGroupPlanner;
use super::supervision::single;
use super::{detach, shared_data, sharing};

const PUBLISH_ACTION: &str = "publish the ports of the command";

/// A service and the group that defines it.
pub struct ConfiguredService<'a> {
    pub group_name: &'a str,
    pub group: &'a ServiceGroupConfig,
    pub name: &'a str,
    pub config: &'a ServiceSpec,
}

impl ConfiguredService<'_> {
    /// Returns the running instance of the service's group, or of another group that shares its volumes.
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
    pub volumes: BTreeMap<PathBuf, VaggaVolumeConfig>,
    pub network: OneOffNetworkOptions<'a>,
    pub detaches: bool,
    /// Whether the record stays after the exit. The files never do.
    pub keeps_record: bool,
}

#[derive(Default, PartialEq)]
pub struct OneOffNetworkOptions<'a> {
    /// An additional host name.
    pub name: Option<&'a str>,
    pub uses_aliases: bool,
    pub publishes_service_ports: bool,
    /// Additional ports, as in `ServiceNetworkConfig`.
    pub ports: BTreeMap<u16, u16>,
    pub public_ports: Vec<u16>,
}

impl OneOffCommand<'_> {
    fn apply_to(&self, service: &ServiceSpec) -> Result<ServiceSpec, VaggaError> {
        let mut config = service.clone();
        config.common = CommonCommandOptions::default();
        config.work_dir = self.overrides.work_dir.clone().or(config.work_dir);
        config.checks = Default::default();
        config.post_start.clear();
        config.pre_stop.clear();
        config.volumes.extend(self.volumes.clone());
        if let Some(network) = &mut config.network {
            if !self.network.publishes_service_ports {
                network.ports.clear();
                network.public_ports.clear();
                network.udp_ports.clear();
            }
            network.ports.extend(&self.network.ports);
            network.public_ports.extend(&self.network.public_ports);
        } else if !self.network.ports.is_empty() {
            log::warn!("--publish has no effect, because the service has no network of its own");
        }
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
                        .with_hint("start the service and use `vagga exec --user`"),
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
    let id = u32::from_ne_bytes(sys::random::bytes().with_action("choose a name")?);
    let name = format!("{}-run-{id:08x}", service.name.replace(['/', '@'], "-"));
    let supervise = || supervise(project, storage, globals, service, command, &name);
    if !command.detaches {
        return supervise();
    }
    if let Some(code) = detach::spawn(supervise)? {
        return Ok(code);
    }
    common::cli::output::print(&format!("{name}\n")).with_action("write to stdout")?;
    Ok(0)
}

fn supervise(
    project: &VaggaProject,
    storage: &ProjectStorage,
    globals: &VaggaGlobalOptions,
    service: &ConfiguredService<'_>,
    command: &OneOffCommand<'_>,
    name: &str,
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
    let mut config = command.apply_to(service.config)?;
    // Another command is usually a client or a test run, which may share the files.
    if command.argv.is_empty() && command.entrypoint.is_none() {
        let sources = shared_data::sources(storage, &config, &context.image(&config.container)?)?;
        shared_data::check_sources(storage, &project.root, vec![(service.name, &sources)])?;
    }
    let mut joined = None;
    // Other groups have no DNS server for the command's name, so by default it runs in the bridge's namespace.
    let needs_address = service.group.keeps_running() || command.network != OneOffNetworkOptions::default();
    if let (Some(group), Some(network), true) = (running, &mut config.network, needs_address) {
        joined = join_group(&context, group, &service, &command.network, network)?;
    }
    let config = ServiceCommandConfig::Command(config);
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
    if let Some(joined) = &joined
        && let Some(value) = process
            .environ
            .defaults
            .get_mut(OsStr::new("HOSTNAME"))
            .filter(|value| **value == *service.name)
    {
        *value = (&joined.hostname).into();
    }
    let (namespaces, _network_guard) = match (running, &network) {
        // Unlike other services of its group, this one uses the host's network.
        (_, Some(_)) if service.config.network.is_none() => (None, None),
        _ if joined.is_some() => (None, None),
        (Some(group), _) => (request_network(group, None)?, None),
        (None, Some(network)) => {
            let created = network.create_namespaces(std::slice::from_ref(&process.maps))?;
            let ports = network.open_service_ports(0, &movable_ports(project, &command.network))?;
            let forwarder = created
                .bridge_namespaces()
                .and_then(|bridge| ports.forward(&bridge))
                .with_action(PUBLISH_ACTION)?;
            (
                created
                    .service_namespaces(0)
                    .with_action("join the service's network")?,
                Some((forwarder, created)),
            )
        }
        (None, None) => (None, None),
    };
    let prerequisites = PrerequisiteServices {
        services: &[],
        network: joined
            .as_ref()
            .map(|joined| &joined.link.namespaces)
            .or(namespaces.as_ref()),
    };
    let registration = describe(&context, &service, name, config.info());
    let state = RecordedState {
        volumes: registration
            .children
            .values()
            .flat_map(|own| own.volumes.clone())
            .collect(),
        one_off_of: Some(service.name.into()),
        ..RecordedState::default()
    };
    let register = || sharing::register_command(storage, project, registration);
    if command.detaches {
        process.service.stop_signal = config.info().stop.stop_signal.as_deref().and_then(signal_by_name);
    }
    if !command.detaches && !command.keeps_record {
        return single::run_named(name, process, &config.info().common, &prerequisites, register);
    }
    let record = ServiceRecord::create_one_off(project, storage, name, &state)?;
    let result = match command.detaches {
        true => single::run_detached(&record, process, prerequisites.network, register()),
        false => single::run_named(name, process, &config.info().common, &prerequisites, register),
    };
    match result {
        // `down` may have removed the record.
        Ok(_) if ServiceRecord::find(project, storage, name).is_none() => {}
        Ok(code) if command.keeps_record => record.update(|state| {
            state.volumes.clear();
            state.exit_code = Some(code);
            state.last_state = Some(format!("exited with code {code}"));
        }),
        _ => record.delete(project, storage),
    }
    result
}

/// Returns the command's entry for the registry. Its anonymous volumes are temporary, so it claims only named ones.
fn describe(
    context: &InvocationWideSettings<'_>,
    service: &ConfiguredService<'_>,
    name: &str,
    config: &ServiceSpec,
) -> ServiceGroupRecord {
    let owner = AnonymousVolumeOwner::service(service.group_name, service.name);
    let keys = persistent_volume_names(&context.project.config, config);
    let named = keys.iter().filter(|key| !owner.owns(key));
    let resources = ClaimedPortAndVolumes {
        volumes: named.map(|key| context.storage.stack.volume_dir(key)).collect(),
        published: config.network.as_ref().map(|network| network.ports.clone()),
        public_ports: config
            .network
            .iter()
            .flat_map(|network| network.public_ports.clone())
            .collect(),
        ..ClaimedPortAndVolumes::default()
    };
    ServiceGroupRecord {
        command: name.into(),
        one_off_of: Some(service.name.into()),
        children: BTreeMap::from([(name.into(), resources)]),
        ..ServiceGroupRecord::default()
    }
}

/// Returns the host ports for which any free port will do. The user's own `--publish` is exact.
fn movable_ports(project: &VaggaProject, options: &OneOffNetworkOptions<'_>) -> BTreeMap<u16, u16> {
    let ports = project
        .compose
        .movable_ports
        .iter()
        .filter(|port| !options.ports.contains_key(port));
    ports.map(|port| (*port, *port)).collect()
}

/// A command's place in the network of a running group.
struct JoinedNetwork {
    link: OneOffLink,
    hostname: String,
    _port_forwarder: Option<ScopedChild>,
}

/// Connects the command to `group`, publishes the ports of `network`, and adds the command's names to `network`.
/// Returns `None` if the group uses the host's network.
fn join_group(
    context: &InvocationWideSettings<'_>,
    group: &RegisteredServiceGroup,
    service: &ConfiguredService<'_>,
    options: &OneOffNetworkOptions<'_>,
    network: &mut ServiceNetworkConfig,
) -> Result<Option<JoinedNetwork>, VaggaError> {
    let Some(bridge) = request_network(group, None)? else {
        return Ok(None);
    };
    let mut node = validate_service(service.name, network)?;
    let mut names = BTreeSet::from_iter(options.name.map(String::from));
    let mut borrowed = None;
    let mut takes_aliases = false;
    if options.uses_aliases {
        // The hosts files of running services fix the address of each of the group's services.
        match group
            .service_statuses()?
            .iter()
            .find(|status| status.name == service.name)
        {
            Some(status) if status.pid.is_some() => log::warn!(
                "--use-aliases has no effect while {0} is running; run `vagga stop {0}` first",
                service.name
            ),
            Some(_) => borrowed = request_network(group, Some(service.name))?,
            None => takes_aliases = true,
        }
    }
    let link = if let Some(namespaces) = borrowed {
        if let Some(name) = options.name {
            log::warn!(
                "with --use-aliases, the services reach the command as {}, and not as {name}",
                service.name
            );
        }
        OneOffLink {
            namespaces,
            ip: node.ip,
            name_sockets: Vec::new(),
        }
    } else {
        if network.hostname.is_none() {
            let id = sys::random::bytes().with_action("choose a host name")?;
            node.hostname = format!("run-{:08x}", u32::from_ne_bytes(id));
        }
        names.insert(node.hostname.clone());
        names.extend(crate::network::dns_server::settings_entries(&node));
        if takes_aliases {
            let aliases = network.hosts.iter().filter(|(_, ip)| **ip == network.ip);
            names.extend(aliases.map(|(name, _)| name.clone()).chain([service.name.into()]));
        }
        let container = context.find_container(&service.config.container)?;
        let services = service.group.children.iter();
        let request = OneOffLinkRequest {
            command: &node,
            names: &names,
            services: services
                .filter_map(|(name, child)| validate_service(name, child.info().network.as_ref()?).ok())
                .collect(),
            maps: ids::maps_for(&container.uids, &container.gids)?,
            has_dns_server: service.group.keeps_running(),
        };
        request.connect(&bridge)?
    };
    node.ip = link.ip;
    if takes_aliases {
        network.ip = link.ip.to_string();
    }
    names.retain(|name| is_hostname(name));
    network
        .hosts
        .extend(names.into_iter().map(|name| (name, link.ip.to_string())));
    let ports = PublishedPorts::for_service(&node, &movable_ports(context.project, options))
        .map_err(VaggaError::new)?;
    Ok(Some(JoinedNetwork {
        link,
        hostname: node.hostname,
        _port_forwarder: ports.forward(&bridge).with_action(PUBLISH_ACTION)?,
    }))
}
