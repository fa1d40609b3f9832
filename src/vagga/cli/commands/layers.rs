//! The `vagga layers` command, which lists cached build layers.

use std::io;

use common::cli::{flag, options};
use vagga_project::images::layers;

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
    output,
};

options! {
    struct Options {
        /// Print JSON
        json: bool = flag(&["--json"]),
        /// List only layers that were built for this container or that its images use
        container: Option<String> = CONTAINER,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "layers",
    "List cached build layers with their size and last use",
    &Handler::Project(run),
)
.examples(&["vagga layers", "vagga layers --json app"])
.uncommon();

fn run(project: &VaggaProject, _: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let container = options.container.as_ref();
    if let Some(name) = container {
        names::check_container(&project.config, name)?;
    }
    let storage = ProjectStorage::open(project)?;
    let fail = |e: io::Error| VaggaError::new(format!("cannot list {:?}: {e}", storage.layers()));
    let mut all = layers::inventory(&storage, &Default::default()).map_err(fail)?;
    all.retain(|layer| {
        container.is_none_or(|name| {
            let belongs_to_container = |image: &String| {
                image
                    .rsplit_once('.')
                    .is_some_and(|(image_container, _)| image_container == name)
            };
            layer.container == *name || layer.images.iter().any(belongs_to_container)
        })
    });
    if options.json {
        let text = serde_json::to_string_pretty(&all).map_err(|e| fail(e.into()))?;
        output::out(&(text + "\n"))
    } else {
        output::out(&layers::listing(&all))
    }
}
