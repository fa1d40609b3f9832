//! The `vagga run` command, which runs a program in a container.

use std::io::IsTerminal;

use common::application::command_line::{DEPLOYED_SERVICE, RunOptions};
use common::cli::{options, positional};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::options::LOCAL_RUN_ONLY;
use vagga_deploy::plan::run_commands::{entrypoint_command_name, run_command_name};
use vagga_run::UpOptions;
use vagga_run::one_off::OneOffCommand;

use super::exec::{self, ARGS};
use super::run_options::{self, NEEDS_SERVICE, RunFlags};
use super::{BuiltinCommand, CONTAINER, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, names};
use crate::table::RUNNABLE;
use crate::{globals, one_off, run};

options! {
    struct Options {
        flags: RunFlags,
        /// A service, whose dependencies start too, or a container
        name: String = CONTAINER.complete(RUNNABLE),
        /// Program to run; optional for a service
        program: Option<String> = positional("command"),
        args: Vec<String> = ARGS,
    }

    struct RemoteOptions {
        flags: RunFlags,
        service: String = DEPLOYED_SERVICE,
        /// Program to run, which the entrypoint gets as its first argument; optional with --entrypoint
        program: Option<String> = positional("command"),
        args: Vec<String> = ARGS,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "run",
    "Run a program in a new container, with the settings of a service if one is named",
    &Handler::Project(run),
)
.examples(&[
    "vagga run app sh",
    "vagga run --writable app apt-get install strace",
    "vagga run --service web python3 manage.py migrate",
]);

pub const REMOTE: BuiltinCommand = BuiltinCommand::new(
    COMMAND.name,
    "Run a program in a new container with the variables and volumes of a service",
    &Handler::Standalone(run_remotely),
)
.examples(&["vagga run --on shop web sh", "vagga run --on shop JOB"])
.details("\nThe options for builds, mounts, ports, host names and -d are refused with --on.\n");

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let flags = &options.flags;
    exec::detach_stdin_if(flags.no_stdin)?;
    let name = &options.name;
    let argv = Vec::from_iter(options.program.into_iter().chain(options.args));
    let mut globals = globals::with_build_mode(globals, flags.build_mode);
    if !project.config.containers.contains_key(name) {
        crate::compose_consent::refuse_left_out(project, name)?;
    }
    if flags.service || names::means_service(&project.config, &globals, name) {
        globals.no_prerequisites |= flags.no_deps;
        let usage = |message: String| COMMAND.usage_failure(&message);
        let service = one_off::find_service(project, name)?;
        let network = run_options::network(flags).map_err(usage)?;
        let owner = AnonymousVolumeOwner::service(service.group_name, service.name);
        let stack = super::ProjectStorage::open(project)?.stack;
        let mounts = run_options::mounts(flags, project, &stack, owner).map_err(usage)?;
        let command = OneOffCommand {
            entrypoint: flags.entrypoint.as_deref(),
            argv: &argv,
            writable: flags.writable,
            overrides: exec::overrides(project, flags.overrides()),
            volumes: mounts.volumes,
            network,
            detaches: flags.detach,
            keeps_record: !flags.remove,
        };
        let options = UpOptions {
            build: flags.build,
            pull: flags.pull,
            remove_orphans: globals::removes_orphans(project, flags.remove_orphans),
            ..UpOptions::default()
        };
        return one_off::run(project, &globals, name, &command, mounts.external, options);
    }
    if globals.has_plain_name() {
        names::check_container(&project.config, name)?;
    }
    if project.compose.services.contains_key(name) && std::io::stderr().is_terminal() {
        log::warn!(
            "using only the image of {name}; for its variables and volumes, run `vagga run --service {name}`"
        );
    }
    if let Some(option) = flags.given.find::<RunFlags>(NEEDS_SERVICE) {
        return Err(COMMAND.usage_failure(&format!("Option {:?} requires --service", option.names)));
    }
    if argv.is_empty() {
        return Err(COMMAND.usage_failure("Argument command is required"));
    }
    run::in_container(project, &globals, name, flags.writable, &argv, None)
}

fn run_remotely(globals: &VaggaGlobalOptions, options: RemoteOptions) -> Result<u8, VaggaError> {
    let flags = &options.flags;
    exec::detach_stdin_if(flags.no_stdin)?;
    if let Some(option) = flags.given.find::<RunFlags>(LOCAL_RUN_ONLY) {
        return Err(REMOTE.usage_failure(&format!(
            "{} cannot be used with --on, because the release determines the image, the mounts and the network; \
             for files and ports, use `cp` and `port-forward`",
            option.names.join(", ")
        )));
    }
    // The plain command has no entrypoint, so the replacement is simply its first word.
    let entrypoint = flags.entrypoint.clone().filter(|program| !program.is_empty());
    let argv = Vec::from_iter(entrypoint.into_iter().chain(options.program).chain(options.args));
    let command = match flags.entrypoint {
        // A job has a command of its own, which has the job's name.
        None if argv.is_empty() => common::application::process::process_name(&options.service),
        Some(_) if argv.is_empty() => return Err(REMOTE.usage_failure("Argument command is required")),
        Some(_) => run_command_name(&options.service),
        None => entrypoint_command_name(&options.service),
    };
    let forwarded = RunOptions {
        overrides: flags.overrides(),
        command,
        arguments: argv,
    };
    super::application::forward(REMOTE.name, globals, forwarded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_gets_everything_after_the_container() {
        let line = ["--writeable", "--no-build", "bb", "sh", "-c", "--", "x"].map(String::from);
        let options: Options = COMMAND.read(&line).unwrap();
        assert!(options.flags.writable && options.flags.build_mode.is_some());
        assert_eq!(options.program.unwrap(), "sh");
        assert_eq!(options.args, ["-c", "--", "x"]);
        assert!(COMMAND.read::<Options>(&[]).is_err());
    }
}
