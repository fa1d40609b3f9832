//! The `vagga to_lithos` command, which exports an image and its configuration for lithos, the production
//! container supervisor.

use common::cli::{PositionalArg, option, options, positional};
use vagga_deploy::lithos as to_lithos;

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
    output,
};

pub(super) const PROCESSES: PositionalArg = positional("process")
    .help("Commands to export, with services named GROUP-CHILD (default: all that use the container)");

options! {
    struct Options {
        /// Directory to create (default: lithos-CONTAINER)
        output: Option<String> = option(&["-o", "--output"], "DIR").once(),
        container: String = CONTAINER,
        processes: Vec<String> = PROCESSES,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "to_lithos",
    "Export a container's image and configuration for lithos",
    &Handler::Project(run),
)
.examples(&[
    "vagga to_lithos app",
    "vagga to_lithos --output release app run-web run-worker",
])
.uncommon();

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let name = &options.container;
    names::check_container(&project.config, name)?;
    let dir = options.output.unwrap_or_else(|| format!("lithos-{name}"));
    let storage = ProjectStorage::open(project)?;
    let mode = globals.build_mode;
    let exported = to_lithos::export(
        project,
        &storage,
        name,
        &options.processes,
        dir.as_ref(),
        mode,
        to_lithos::ExportDestination::Host,
    )?;
    if let Err(problem) = &exported.owner_check {
        log::warn!("{}", problem.report());
    }
    for note in &exported.notes {
        log::warn!("{note}");
    }
    for job in &exported.jobs {
        log::warn!(
            "{job}: this job is not run automatically; run it as root on the server: lithos cmd {name} {job}"
        );
    }
    output::out(&format!(
        "{dir}/images     copy to /var/lib/lithos/images/{name} on every node\n{dir}/sandboxes  review, \
         copy to /etc/lithos/sandboxes, and run the mkdir command in the first line \
         once\n{dir}/processes  install with: lithos switch {name} {name}.yaml\n"
    ))
}
