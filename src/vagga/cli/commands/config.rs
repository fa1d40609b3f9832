//! The `vagga config` command, which prints the Compose project as `docker compose config` does.

use common::cli::{flag, option, options};
use vagga_base::failure::exit;
use vagga_compose::canonical;

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, VaggaProject, output};

options! {
    struct Options {
        /// Print `yaml` (the default) or `json`
        format: String = option(&["--format"], "FORMAT").once().default("yaml"),
        /// Only validate the Compose files
        quiet: bool = flag(&["-q", "--quiet"]),
        /// Print the name of each active service
        services: bool = flag(&["--services"]),
        /// Print the image name of each active service
        images: bool = flag(&["--images"]),
        /// Print the name of each volume that an active service uses
        volumes: bool = flag(&["--volumes"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "config",
    "Print the merged Compose files, with the values of their variables",
    &Handler::Project(run),
)
.examples(&[
    "vagga config",
    "vagga config --services",
    "vagga config --format json",
])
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

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let format = options.format.as_str();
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
    let text = if options.services {
        names("services")
    } else if options.images {
        let services = project
            .compose
            .services
            .values()
            .filter(|service| service.is_active && service.pre_start_of().is_none());
        services
            .map(|service| image_name(project, &service.name) + "\n")
            .collect()
    } else if options.volumes {
        names("volumes")
    } else if options.quiet {
        String::new()
    } else if format == "json" {
        format!("{described:#}\n")
    } else {
        canonical::to_yaml(&described)
    };
    output::out(&text)
}
