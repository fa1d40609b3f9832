//! Adapts the processes of a release to production.

use std::collections::BTreeMap;

use common::application::process::DeployedApplication;
use vagga_base::failure::VaggaError;
use vagga_project::config::{CommandScriptOrArgv, VaggaProject};
use vagga_project::storage::ContainerImage;
use vagga_run::planning::home::FALLBACK_HOME;

use super::problems::DeploymentProblems;
use super::processes::PlannedReleaseProcess;
use super::{declarations, loopback, mounts, ports, public_service, readiness};
use crate::deploy_file::ApplicationDeployFile;
use crate::known_programs::servers;
use crate::known_programs::traefik::ProxyLabels;
use crate::notes::report_once;
use crate::plan::project_files::DeployedProjectFiles;
use crate::rules::DeploymentRules;

/// The inputs of a deployment, apart from the project's configuration.
pub struct DeploymentContext<'a> {
    pub file: &'a ApplicationDeployFile,
    pub files: &'a DeployedProjectFiles,
    pub deployed: &'a DeployedApplication,
    pub rules: DeploymentRules,
    /// The built images by container. An image is missing only if a recorded problem prevents its build.
    pub images: &'a BTreeMap<String, ContainerImage>,
}

impl DeploymentContext<'_> {
    /// Returns whether `process` is deployed as its Compose file declares it, without rewritten addresses.
    pub fn follows_compose(&self, process: &PlannedReleaseProcess) -> bool {
        self.rules != DeploymentRules::V0_11 && process.is_from_compose()
    }

    /// Returns the labels of `process` if they select its port and the public service.
    pub fn proxy_labels<'p>(&self, process: &'p PlannedReleaseProcess) -> Option<&'p ProxyLabels> {
        self.rules.is_at_least_0_14().then_some(&process.proxy)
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

/// Sets the ports, checks, limits and mounts of `processes`, and changes the init commands of `project`.
pub fn adapt(
    project: &mut VaggaProject,
    context: &DeploymentContext,
    processes: &mut [PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) -> Result<(), VaggaError> {
    ports::assign(&project.config, processes, context);
    super::jobs::add_dependencies(processes);
    public_service::select(&project.config, processes, context, problems);
    super::docker_dns::warn(project, context, processes);
    loopback::rewrite(processes, |process| context.follows_compose(process));
    if context.rules != DeploymentRules::V0_11 {
        declarations::check(project, context.file, processes, problems);
        declarations::apply_host_names(processes);
        processes.iter_mut().for_each(declarations::apply_limits);
    } else if context.file.config.rules.is_none() && processes.iter().any(|process| process.is_from_compose())
    {
        report_once!(
            "{} keeps the rules of vagga 0.11; to apply the Compose file's replicas, limits, aliases and mounts, \
             add `rules: \"0.12\"` to {}", context.file.application, context.file.name
        );
    }
    for process in processes.iter_mut() {
        if let Some(container) = project.config.containers.get(&process.info.container) {
            let own = std::mem::replace(&mut process.info.volumes, container.volumes.clone());
            process.info.volumes.extend(own);
        }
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
        super::replicas::set_hostname(process);
        readiness::assign(process, context)?;
        super::development_server::check(&project.config, process, context, problems);
        if !context.follows_compose(process) {
            servers::accept_connections(process, &context.file.name);
            servers::allow_postgres_clients(&mut project.config, process);
        }
        if let (Some(socket), Some(port)) = (&mut process.info.common.pass_tcp_socket, process.release.port) {
            *socket = format!("*:{port}");
        }
    }
    mounts::assign(project, context, processes, problems)?;
    super::jobs::warn_about_discarded_files(processes, context, problems);
    Ok(())
}
