//! Adapts the processes of a release to production.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use common::application::process::{DeployedApplication, MountKinds};
use vagga_base::failure::VaggaError;
use vagga_compose::ComposeProject;
use vagga_project::config::{CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, VaggaProject};
use vagga_run::planning::home::FALLBACK_HOME;

use super::build_context::PlannedBuildContext;
use super::facts::{CheckoutFacts, ImageFacts};
use super::notes::PlanNotes;
use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::{
    caddy_address, data_store, declarations, development_server, first_start, jobs, local_urls, loopback,
    mounts, networks, own_proxy, ports, pre_start, public_service, readiness, replicas, routes, traits,
    update_order,
};
use crate::deploy_file::ApplicationDeployFile;
use crate::known_programs::servers::RequiredServerArguments;
use crate::known_programs::traefik::ProxyLabels;
use crate::known_programs::{postgres, servers};
use crate::lithos::persistent_volumes;
use crate::plan::project_files::DeployedProjectFiles;

/// The inputs of a deployment, apart from the project's configuration.
pub struct DeploymentContext<'a> {
    pub file: &'a ApplicationDeployFile,
    pub checkout: &'a dyn CheckoutFacts,
    pub files: &'a DeployedProjectFiles,
    /// The deployed Compose files, with their production values.
    pub compose: &'a ComposeProject,
    /// The Compose file in which a hint should propose a change.
    pub editable_compose_file: &'a str,
    pub deployed: &'a DeployedApplication,
    /// The built images by container. An image is missing only if a recorded problem prevents its build.
    pub images: &'a BTreeMap<String, ImageFacts>,
    pub build_context: &'a PlannedBuildContext,
    /// The environment files whose missing production version is among the problems.
    pub missing_env_files: &'a [String],
    pub notes: &'a PlanNotes,
}

impl DeploymentContext<'_> {
    /// Returns the labels of `process` if they select its port and the public service.
    pub fn proxy_labels<'p>(&self, process: &'p PlannedReleaseProcess) -> Option<&'p ProxyLabels> {
        (!self.deployed.has_own_proxy).then_some(&process.proxy)
    }

    /// Returns the address of a node in the application's network. Every node also has that of number 0.
    pub fn node_address(&self, number: u8) -> Option<Ipv4Addr> {
        let network: Ipv4Addr = self.deployed.network.as_ref()?.split('/').next()?.parse().ok()?;
        let [first, second, ..] = network.octets();
        Some(Ipv4Addr::new(first, second, number, 1))
    }

    /// Returns whether the deploy file or a domain names `service` as a receiver of requests.
    pub fn is_named_as_public(&self, service: &str) -> bool {
        self.file
            .config
            .public
            .iter()
            .chain(self.deployed.domains.values())
            .any(|name| name == service)
    }
}

/// Fills the record of each of `processes`, sets their limits and mounts, and changes the init commands of `project`.
/// Returns the kinds of the mounts that are not volumes.
pub fn adapt(
    project: &mut VaggaProject,
    context: &DeploymentContext,
    processes: &mut [PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) -> Result<MountKinds, VaggaError> {
    ports::assign(processes, context);
    jobs::add_dependencies(processes);
    match context.deployed.has_own_proxy {
        true => own_proxy::assign(processes, context, problems),
        false => public_service::select(processes, context, problems),
    }
    routes::check(processes, context, problems);
    local_urls::check(processes, context, problems);
    caddy_address::check(processes, context, problems);
    declarations::check_inputs(processes, problems);
    loopback::rewrite(processes, context);
    declarations::check(project, context.file, processes, problems);
    declarations::apply(project, context.file, processes, problems);
    declarations::apply_host_names(processes);
    networks::assign(processes, context, problems);
    for process in processes.iter_mut() {
        if !matches!(process.info.run, CommandScriptOrArgv::Image(_)) {
            process
                .info
                .environ
                .entry("HOME".into())
                .or_insert(FALLBACK_HOME.into());
        }
        if !process.is_service() {
            continue;
        }
        replicas::set_hostname(process);
        readiness::assign(process, context);
        development_server::check(process, context, problems);
        if !process.is_from_compose() {
            accept_connections(process, context, problems);
            allow_postgres_clients(&mut project.config, process, context);
        }
        if let (Some(socket), Some(port)) = (
            &mut process.info.common.pass_tcp_socket,
            process.record.main_port(),
        ) {
            *socket = format!("*:{port}");
        }
    }
    let mount_kinds = mounts::assign(project, context, processes, problems)?;
    jobs::check_discarded_files(processes, context, problems);
    for service in processes.iter_mut().filter(|process| process.is_service()) {
        readiness::assign_to_php_fpm(service, context);
        update_order::assign(service, context);
    }
    data_store::assign(processes, &project.config, context)?;
    pre_start::check(processes, context, problems);
    mounts::checkouts::assign(processes, context, problems);
    for service in processes.iter_mut().filter(|process| process.is_service()) {
        first_start::check_image_files(service, context, problems);
        first_start::check_passwords(service, context, problems);
        traits::check_finished(service, context, problems);
        traits::assign(service);
    }
    traits::keep_embedded_aliases(processes, context.deployed);
    Ok(mount_kinds)
}

/// Makes a known server accept connections from the application's other containers.
fn accept_connections(
    process: &mut PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let mut environ = process.info.environ.clone();
    environ.extend(process.release.environ.clone());
    let file = context.file;
    let name = &process.name;
    for (arguments, effect) in servers::listen_on_all_addresses(&mut process.info.run, &environ) {
        match arguments {
            RequiredServerArguments::Added(text) => {
                context.notes.info(format!("{name}: added `{text}`, {effect}"))
            }
            RequiredServerArguments::Missing(text) => problems.ask_to_accept(
                file,
                [format!("listen-address:{name}")],
                format!("{name}: cannot add `{text}` to the command safely."),
                format!("Add it with the key `run` in {}, {effect}.", file.name),
            ),
        }
    }
}

/// Extends the init commands that create a PostgreSQL database in a volume of `process`.
fn allow_postgres_clients(
    config: &mut ProjectConfig,
    process: &PlannedReleaseProcess,
    context: &DeploymentContext,
) {
    let Some(container) = config.containers.get(&process.info.container) else {
        return;
    };
    for (mount_point, volume) in persistent_volumes(container, &process.info) {
        let init = volume
            .init_command
            .as_ref()
            .and_then(|name| config.commands.get_mut(name));
        let Some(ProjectCommandConfig::Command(init)) = init else {
            continue;
        };
        if let Some(script) = postgres::accept_all_clients(&init.run, mount_point) {
            init.run = CommandScriptOrArgv::Shell(script);
            let name = &process.name;
            context.notes.info(format!(
                "{name}: pg_hba.conf treats this application's containers like loopback clients"
            ));
        }
    }
}

/// Summarizes a complete plan in the notes.
pub fn report(processes: &[PlannedReleaseProcess], context: &DeploymentContext) {
    public_service::report(processes, context);
    routes::report_ports(processes, context);
    caddy_address::report(processes, context);
    readiness::report(processes, context);
    update_order::report(processes, context);
    mounts::report(context, processes);
}
