//! The `vagga cp` command, which copies files between the host and a service as a tar stream.

mod archive;
mod local;
mod remote;
mod request;

use common::cli::ShellCompletionKind::Files;
use common::cli::{flag, options, positional};
use vagga_deploy::verwalter::VerwalterInvocation;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::service_record::ServiceRecord;
use vagga_run::stopped_service::StoppedServiceRoot;

use self::local::Container;
use self::request::CopyRequest;
use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, application, exec};
use crate::{one_off, project};

options! {
    struct Options {
        /// If the source is a symlink, copy its target
        follow_link: bool = flag(&["-L", "--follow-link"]),
        /// Give the files in the container to the service's user, as --on always does
        archive: bool = flag(&["-a", "--archive"]),
        /// SERVICE:PATH or a host path; DIR/. selects the contents of DIR
        source: String = positional("source").complete(Files),
        /// SERVICE:PATH or a host path; on either side, - is a tar stream
        destination: String = positional("destination").complete(Files),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "cp",
    "Copy files from or to a running or stopped service",
    &Handler::Project(run),
)
.examples(&["vagga cp web:/app/coverage .", "vagga cp dump.sql db:/tmp/"])
.details("\nUnlike Compose, this refuses a symlink as the destination of a download. In\ndevelopment, it combines a stopped service's files with its newest image.\n")
.uncommon()
.overridable();

pub const REMOTE: BuiltinCommand = BuiltinCommand::new(
    COMMAND.name,
    "Copy files from or to one running instance of a service",
    &Handler::Standalone(run_remotely),
)
.examples(&["vagga cp --on shop web:/app/uploads ."])
.details(COMMAND.details)
.overridable();

fn request(options: &Options) -> Result<CopyRequest<'_>, VaggaError> {
    CopyRequest::parse(&options.source, &options.destination, options.follow_link)
        .map_err(|message| COMMAND.usage_failure(message))
}

fn exit_code(options: &Options, result: std::io::Result<()>) -> Result<u8, VaggaError> {
    result.map(|()| 0).map_err(|e| {
        VaggaError::new(format!(
            "cannot copy {} to {}: {e}",
            options.source, options.destination
        ))
        .with_exit(1)
    })
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let request = request(&options)?;
    let container = match exec::init_pid(project, request.service) {
        Ok(pid) => Container::Running(pid),
        Err(failure) => Container::Stopped(Box::new(stopped_root(project, request.service)?.ok_or(failure)?)),
    };
    exit_code(&options, local::copy(&request, &container, options.archive))
}

/// Returns `None` unless `name` is a Compose service that has a record and is certainly not running.
fn stopped_root(project: &VaggaProject, name: &str) -> Result<Option<StoppedServiceRoot>, VaggaError> {
    let service = one_off::find_service(project, name).ok();
    let Some(service) = service.filter(|service| project.is_compose_group(service.group_name)) else {
        return Ok(None);
    };
    for group in RunningServiceGroups::for_project(project)?.iter() {
        if group
            .service_statuses()?
            .iter()
            .any(|status| status.name == service.name && status.pid.is_some())
        {
            return Ok(None);
        }
    }
    let storage = super::ProjectStorage::open(project)?;
    ServiceRecord::find(project, &storage, service.name)
        .map(|record| StoppedServiceRoot::plan(project, &storage, &service, &record))
        .transpose()
}

fn run_remotely(globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let request = request(&options)?;
    let application = application::application(globals, COMMAND.name)?;
    let verwalter = VerwalterInvocation::new(&project::cluster_root(globals)?)?;
    exit_code(&options, remote::copy(&request, &verwalter, application))
}
