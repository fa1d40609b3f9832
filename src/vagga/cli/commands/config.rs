//! The `vagga config` command, which prints the Compose project as `docker compose config` does.

use vagga_base::failure::exit;
use vagga_compose::canonical;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ParsedVaggaArgs, VaggaCliOptionSpec, VaggaError,
    VaggaGlobalOptions, VaggaProject, flag, output,
};

const FORMAT: VaggaCliOptionSpec = flag(&["--format"], "Print `yaml` (the default) or `json`")
    .takes("FORMAT")
    .once();
const QUIET: VaggaCliOptionSpec = flag(&["-q", "--quiet"], "Only validate the Compose files");
const SERVICES: VaggaCliOptionSpec = flag(&["--services"], "Print the name of each active service");
const IMAGES: VaggaCliOptionSpec = flag(&["--images"], "Print the image name of each active service");
const VOLUMES: VaggaCliOptionSpec = flag(
    &["--volumes"],
    "Print the name of each volume that an active service uses",
);

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "config",
    "Print the merged Compose files, with the values of their variables",
    BuiltinCommandHandler::Project(run),
)
.examples(&[
    "vagga config",
    "vagga config --services",
    "vagga config --format json",
])
.flags(&[FORMAT, QUIET, SERVICES, IMAGES, VOLUMES])
.uncommon()
.overridable();

/// Returns the name under which Compose pulls or builds the image of `service`.
pub(super) fn image_name(project: &VaggaProject, service: &str) -> String {
    let declared = project
        .compose
        .services
        .get(service)
        .and_then(|service| service.image.clone());
    declared.unwrap_or_else(|| format!("{}-{service}", project.compose.name))
}

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> Result<u8, VaggaError> {
    let format = parsed.last(FORMAT.key).unwrap_or("yaml");
    if !["yaml", "json"].contains(&format) {
        return Err(COMMAND.usage_failure(&format!("unknown format {format:?}; use yaml or json")));
    }
    if project.compose.files.is_empty() {
        return Err(VaggaError::new("this project reads no Compose file")
            .with_exit(exit::CONFIG)
            .with_hint("to print the configuration in vagga.yaml, run `vagga dump_config --pretty`"));
    }
    for warning in &project.compose.warnings {
        log::warn!("{warning}");
    }
    let described = canonical::describe(&project.compose, &project.root)
        .map_err(|reason| VaggaError::new(reason).with_exit(exit::CONFIG))?;
    let names = |section: &str| {
        let entries = described[section].as_object().into_iter().flatten();
        String::from_iter(entries.map(|(name, _)| format!("{name}\n")))
    };
    let text = if parsed.has(SERVICES.key) {
        names("services")
    } else if parsed.has(IMAGES.key) {
        let services = project
            .compose
            .services
            .values()
            .filter(|service| service.is_active);
        services
            .map(|service| image_name(project, &service.name) + "\n")
            .collect()
    } else if parsed.has(VOLUMES.key) {
        names("volumes")
    } else if parsed.has(QUIET.key) {
        String::new()
    } else if format == "json" {
        format!("{described:#}\n")
    } else {
        canonical::to_yaml(&described)
    };
    output::out(&text)
}
