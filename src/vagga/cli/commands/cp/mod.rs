//! The `vagga cp` command, which copies files between the host and a service as a tar stream.

mod archive;
mod local;
mod remote;
mod request;

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_deploy::verwalter::VerwalterInvocation;
use vagga_run::running_groups::RunningServiceGroups;
use vagga_run::setup::service_record::ServiceRecord;
use vagga_run::stopped_service::StoppedServiceRoot;

use self::local::Container;
use self::request::CopyRequest;
use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, application, exec, flag,
};
use crate::{one_off, project};

const FOLLOW_LINK: VaggaCliOptionSpec = flag(
    &["-L", "--follow-link"],
    "If the source is a symlink, copy its target",
);
const ARCHIVE: VaggaCliOptionSpec = flag(
    &["-a", "--archive"],
    "Give the files in the container to the service's user, as --on always does",
);

const fn path(name: &'static str, help: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Required,
        help,
        completion: ShellCompletionKind::Files,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "cp",
    "Copy files from or to a running or stopped service",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga cp web:/app/coverage .", "vagga cp dump.sql db:/tmp/"])
.details("\nUnlike Compose, this combines a stopped service's files with its newest image,\nand refuses a symlink as the destination of a download.\n")
.flags(&[FOLLOW_LINK, ARCHIVE])
.positionals(&[
    path(
        "source",
        "SERVICE:PATH or a host path; DIR/. selects the contents of DIR",
    ),
    path(
        "destination",
        "SERVICE:PATH or a host path; on either side, - is a tar stream",
    ),
])
.uncommon()
.overridable();

pub const REMOTE: BuiltinCommand = BuiltinCommand {
    about: "Copy files from or to one running instance of a service",
    handler: BuiltinCommandHandler::Standalone(run_remotely),
    examples: &["vagga cp --on shop web:/app/uploads ."],
    ..COMMAND
};

fn request(parsed: &ParsedVaggaArgs) -> Result<CopyRequest<'_>, VaggaError> {
    CopyRequest::parse(
        parsed.positional(0),
        parsed.positional(1),
        parsed.has(FOLLOW_LINK.key),
    )
    .map_err(|message| COMMAND.usage_failure(message))
}

fn exit_code(parsed: &ParsedVaggaArgs, result: std::io::Result<()>) -> Result<u8, VaggaError> {
    result.map(|()| 0).map_err(|e| {
        VaggaError::new(format!(
            "cannot copy {} to {}: {e}",
            parsed.positional(0),
            parsed.positional(1)
        ))
        .with_exit(1)
    })
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let request = request(parsed)?;
    let container = match exec::init_pid(project, request.service) {
        Ok(pid) => Container::Running(pid),
        Err(failure) => Container::Stopped(Box::new(stopped_root(project, request.service)?.ok_or(failure)?)),
    };
    exit_code(parsed, local::copy(&request, &container, parsed.has(ARCHIVE.key)))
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

fn run_remotely(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let request = request(parsed)?;
    let application = application::application(globals, COMMAND.name)?;
    let verwalter = VerwalterInvocation::new(&project::cluster_root(globals)?)?;
    exit_code(parsed, remote::copy(&request, &verwalter, application))
}
