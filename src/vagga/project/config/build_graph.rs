//! Follows the references between the builds of containers.

use std::collections::BTreeSet;

use super::{VaggaContainerConfig, VaggaProject};

/// Returns the container `name` and all containers that its build needs.
pub fn containers_of_build<'a>(project: &'a VaggaProject, name: &'a str) -> Vec<&'a VaggaContainerConfig> {
    let names = container_names_of_build(project, name).into_iter();
    names.map(|name| &project.config.containers[name]).collect()
}

pub fn container_names_of_build<'a>(project: &'a VaggaProject, name: &'a str) -> Vec<&'a str> {
    let mut pending = vec![name];
    let mut visited = BTreeSet::new();
    let mut all = Vec::new();
    while let Some(name) = pending.pop() {
        if let Some(container) = project
            .config
            .containers
            .get(name)
            .filter(|_| visited.insert(name))
        {
            pending.extend(container.setup.iter().filter_map(|step| step.container()));
            all.push(name);
        }
    }
    all
}
