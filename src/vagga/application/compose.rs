//! Keeps the developer's variables out of the release of a Compose project.
//!
//! The Compose file is translated without the shell and untracked files. Each variable that then lacks a value
//! leaves a marker, which must not reach the release.

use std::collections::BTreeSet;
use std::path::Path;

use super::deploy_file::ApplicationDeployFile;
use super::plan::PlannedReleaseProcess;
use super::project_files::DeployedProjectFiles;
use crate::sys::path::ConfinedRootDir;
use crate::vagga::config::VaggaProject;
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};
use crate::vagga::import::variables::UNSET_MARKER;
use crate::vagga::storage::{ContainerImage, ImageStartupConfig};

/// Returns `project` with the variables of the deploy file and of the deployed files.
pub fn with_production_variables(
    project: &VaggaProject,
    file: &ApplicationDeployFile,
    files: &DeployedProjectFiles,
) -> Result<VaggaProject, VaggaError> {
    let mut production = project.clone();
    if project.config.compose.is_some() {
        let paths = files.selection.files.iter().chain(&files.selection.trees);
        production.variable_source.deployed_paths = Some(paths.cloned().collect());
        production.variable_source.values = file.config.environ.clone();
        production = production.reload()?;
        production.settings = project.settings.clone();
    }
    production.log_compose_warnings();
    Ok(production)
}

/// Refuses processes and containers that need a variable without a production value.
pub fn check(
    project: &VaggaProject,
    file: &ApplicationDeployFile,
    processes: &[PlannedReleaseProcess],
) -> Result<(), VaggaError> {
    let refuse_marker = |text: &str, owner: &str, alternative: &str| match text.split(UNSET_MARKER).nth(1) {
        None | Some("") => Ok(()),
        Some(variable) => Err(VaggaError::new(format!(
            "{owner} uses ${{{variable}}}, which has no production value"
        ))
        .with_exit(exit::CONFIG)
        .with_hint(format!(
            "if {variable} is not secret, set it under `environ` in {}; otherwise, {alternative}",
            file.name
        ))),
    };
    let mut pending = Vec::new();
    for process in processes {
        let mut info = process.info.clone();
        for (name, value) in std::mem::take(&mut info.environ) {
            if !file.config.environ.contains_key(&name) && !file.config.secrets.contains_key(&name) {
                let alternative = format!("run `vagga --on {} _secret {name}`", file.application);
                refuse_marker(&value, &format!("{name} of {}", process.name), &alternative)?;
            }
        }
        // The debug format includes every key, also those that are added later.
        refuse_marker(&format!("{info:?}"), &process.name, "pass it in `environment`")?;
        pending.push(process.info.container.as_str());
    }
    let mut visited = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if let Some(container) = project
            .config
            .containers
            .get(name)
            .filter(|_| visited.insert(name))
        {
            refuse_marker(
                &format!("{container:?}"),
                &format!("container {name:?}"),
                "use a build secret",
            )?;
            pending.extend(container.setup.iter().filter_map(|step| step.container()));
        }
    }
    Ok(())
}

/// Refuses an image whose working directory has a copy of the developer's `.env`, as `COPY . .` leaves it.
pub fn check_image(
    project: &VaggaProject,
    image: &ContainerImage,
    files: &DeployedProjectFiles,
) -> Result<(), VaggaError> {
    let name = Path::new(".env");
    let private = project.read(name).unwrap_or_default();
    if project.config.compose.is_none() || private.is_empty() || files.selection.contains(name) {
        return Ok(());
    }
    let startup = ImageStartupConfig::read(&image.dir).with_path("read", &image.dir)?;
    let path = Path::new("/").join(startup.work_dir).join(name);
    let copy = ConfinedRootDir::open(image.root())
        .and_then(|root| root.open_read(&path))
        .and_then(std::io::read_to_string);
    if copy.is_ok_and(|copy| copy.as_bytes() == private) {
        let text = format!("a Dockerfile copies your untracked .env to {path:?}");
        let hint =
            "add .env to .dockerignore; to deploy the file, list it under `include` in the deploy file";
        return Err(VaggaError::new(text).with_exit(exit::CONFIG).with_hint(hint));
    }
    Ok(())
}
