//! Finds the registry images that the build of a container reads.

use std::collections::BTreeMap;

use vagga_project::config::{SetupStep, VaggaProject};
use vagga_project::images::build::step::containers::from_image::FromImageStep;

use vagga_project::config::build_graph::containers_of_build;

fn registry_step(step: &SetupStep) -> Option<FromImageStep> {
    match step {
        SetupStep::FromImage(step) => Some(step.clone()),
        SetupStep::Instruction(instruction) => instruction.base_image_step(),
        _ => None,
    }
    .filter(|step| !vagga_base::image_name::is_file(&step.image))
}

/// Returns the steps that pull an image for `container` or for one of its build stages, by reference.
pub fn registry_images(project: &VaggaProject, container: &str) -> BTreeMap<String, FromImageStep> {
    let containers = containers_of_build(project, container).into_iter();
    let steps = containers.flat_map(|container| &container.setup);
    let pulling = steps.filter_map(registry_step);
    pulling.map(|step| (step.image.clone(), step)).collect()
}

/// Returns the registry image on which `container` is based.
pub fn base_reference<'a>(project: &'a VaggaProject, mut container: &'a str) -> Option<String> {
    let containers = &project.config.containers;
    // The limit ends a cycle.
    for _ in containers {
        let steps = &containers.get(container)?.setup;
        if let Some(step) = steps.iter().find_map(registry_step) {
            return Some(step.image);
        }
        let parent = steps.iter().find(|step| matches!(step, SetupStep::Container(_)));
        container = parent?.container()?;
    }
    None
}
