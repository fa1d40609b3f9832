//! Adapts the processes of a release to production.

use std::collections::BTreeMap;

use super::deploy_file::ApplicationDeployFile;
use super::plan::PlannedReleaseProcess;
use super::problems::DeploymentProblems;
use super::project_files::DeployedProjectFiles;
use super::rules::DeploymentRules;
use super::{loopback, ports, servers};
use crate::application::process::DeployedApplication;
use crate::vagga::config::{CommandScriptOrArgv, VaggaProject};
use crate::vagga::failure::VaggaError;
use crate::vagga::run::planning::home::FALLBACK_HOME;
use crate::vagga::storage::ContainerImage;

/// The inputs of a deployment, apart from the project's configuration.
pub struct DeploymentContext<'a> {
    pub file: &'a ApplicationDeployFile,
    pub files: &'a DeployedProjectFiles,
    pub deployed: &'a DeployedApplication,
    pub rules: DeploymentRules,
    /// The built images by container. An image is missing only if a recorded problem prevents its build.
    pub images: &'a BTreeMap<String, ContainerImage>,
}

/// Changes the addresses and volumes of `processes`, and the init commands of `project`.
pub fn adapt(
    project: &mut VaggaProject,
    context: &DeploymentContext,
    processes: &mut [PlannedReleaseProcess],
    _problems: &mut DeploymentProblems,
) -> Result<(), VaggaError> {
    let (file, files) = (context.file, context.files);
    ports::assign(processes, &file.config);
    loopback::rewrite(processes);
    for process in processes.iter_mut() {
        if let Some(container) = project.config.containers.get(&process.info.container) {
            let own = std::mem::replace(&mut process.info.volumes, container.volumes.clone());
            process.info.volumes.extend(own);
        }
        files.adapt_bind_mounts(project, process, &file.name);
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
        servers::accept_connections(process, &file.name);
        servers::allow_postgres_clients(&mut project.config, process);
        if let (Some(socket), Some(port)) = (&mut process.info.common.pass_tcp_socket, process.release.port) {
            *socket = format!("*:{port}");
        }
        let networks = process.info.network.iter();
        let hostnames = networks.flat_map(|network| network.hostname.iter().chain(network.hosts.keys()));
        for hostname in hostnames.filter(|hostname| **hostname != process.name) {
            log::warn!(
                "{0}: the hostname {hostname:?} does not exist in production; use a service name such as \
                 {0:?} instead",
                process.name
            );
        }
    }
    Ok(())
}
