//! Evaluates the `EXPOSE` instructions of a container's Dockerfile.
//!
//! `EXPOSE` is not part of the version hash, so an image is not rebuilt when the instruction changes. The ports
//! are therefore read from the project each time, instead of being stored with the image.

use std::io;

use vagga_base::expansion::InputExpansionByteBudget;

use crate::config::{ProjectConfig, SetupStep};
use crate::dockerfile::instruction::DockerfileOperation;
use crate::dockerfile::static_variables::StaticDockerVariables;
use crate::storage::{ContainerImage, ImageStartupConfig, metadata};

impl ImageStartupConfig {
    /// Reads the defaults of `image`, and adds the ports that the project's Dockerfiles expose for it.
    pub fn read_with_ports(config: &ProjectConfig, image: &ContainerImage) -> io::Result<ImageStartupConfig> {
        let mut startup = ImageStartupConfig::read(&image.dir)?;
        let budget = InputExpansionByteBudget::default();
        // The finished image supplies the variables that come from its base image.
        let mut variables = StaticDockerVariables::with_values(&budget, metadata::read_environ(&image.dir)?);
        for step in steps_with_bases(config, &image.name) {
            let SetupStep::Instruction(step) = step else {
                continue;
            };
            for op in &step.port_instructions {
                variables.apply(op, step.escape).map_err(io::Error::other)?;
                if let DockerfileOperation::Expose(text) = op {
                    let ports = variables.value(text, step.escape).map_err(io::Error::other)?;
                    ports
                        .split_whitespace()
                        .for_each(|ports| startup.add_exposed_ports(ports));
                }
            }
        }
        Ok(startup)
    }
}

/// Returns the steps of the container `name`, preceded by those of its base containers.
fn steps_with_bases<'a>(
    config: &'a ProjectConfig,
    name: &str,
) -> impl Iterator<Item = &'a SetupStep> + use<'a> {
    let chain = std::iter::successors(config.containers.get(name), |container| {
        container.setup.iter().find_map(|step| match step {
            SetupStep::Container(base) => config.containers.get(&base.0),
            _ => None,
        })
    });
    let chain: Vec<_> = chain.take(config.containers.len()).collect();
    chain.into_iter().rev().flat_map(|container| &container.setup)
}
