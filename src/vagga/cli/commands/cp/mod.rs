//! The `vagga _cp` command, which copies files between the host and a running service as a tar stream.

mod archive;
mod local;
mod remote;
mod request;

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_deploy::verwalter::VerwalterInvocation;

use self::request::CopyRequest;
use super::{
    application, exec, flag, BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject,
};
use crate::project;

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
    "_cp",
    "Copy files from or to a running service",
    BuiltinCommandHandler::Project(run),
)
.examples(&["vagga _cp web:/app/coverage .", "vagga _cp dump.sql db:/tmp/"])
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
    examples: &["vagga --on shop _cp web:/app/uploads ."],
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
    let pid = exec::init_pid(project, request.service)?;
    exit_code(parsed, local::copy(&request, pid, parsed.has(ARCHIVE.key)))
}

fn run_remotely(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let request = request(parsed)?;
    let application = application::application(globals, COMMAND.name)?;
    let verwalter = VerwalterInvocation::new(&project::cluster_root(globals)?)?;
    exit_code(parsed, remote::copy(&request, &verwalter, application))
}
