//! The `vagga _layers` command, which lists cached build layers.

use std::io;

use super::{
    flag, names, output, BuiltIn, Failure, Flag, Globals, Parsed, Project, Storage, Work, CONTAINER,
};
use crate::cli::{Arity, Positional};
use crate::vagga::layers;

const JSON: Flag = flag(&["--json"], "Print JSON");

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_layers",
    "List cached build layers with their size and last use",
    Work::Project(run),
)
.examples(&["vagga _layers", "vagga _layers --json app"])
.flags(&[JSON])
.positionals(&[Positional {
    arity: Arity::Optional,
    help: "List only layers that were built for this container or that its images use",
    ..CONTAINER
}])
.rare();

fn run(project: &Project, _: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let container = parsed.positionals.first();
    if let Some(name) = container {
        names::check_container(&project.config, name)?;
    }
    let storage = Storage::open(project)?;
    let fail = |e: io::Error| Failure::new(format!("cannot list {:?}: {e}", storage.layers()));
    let mut all = layers::inventory(&storage, &Default::default()).map_err(fail)?;
    all.retain(|kept| {
        container.is_none_or(|name| {
            let of_image = |image: &String| image.rsplit_once('.').is_some_and(|(of, _)| of == name);
            kept.container == *name || kept.images.iter().any(of_image)
        })
    });
    match parsed.has(JSON.key) {
        true => {
            let text = serde_json::to_string_pretty(&all).map_err(|e| fail(e.into()))?;
            output::out(&(text + "\n"))
        }
        false => output::out(&layers::listing(&all)),
    }
}
