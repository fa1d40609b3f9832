//! Builds a deployment for nodes whose CPU architecture differs from the host's.
//!
//! The kernel runs the programs of such a build with the emulator that the distribution has registered in
//! binfmt_misc. vagga registers nothing itself.
//!
//! These images, layers and caches are in `.vagga/.cross-ARCH`, apart from those of development. Files that steps write
//! to `/work` are shared. An explicit `platform`, `arch` or download URL still applies.
//!
//! The build is for the host in two cases: the application already has that architecture and all nodes emulate it, or
//! the nodes differ, which needs a custom scheduler that selects them by architecture.

use std::borrow::Cow;
use std::process::Stdio;

use common::image::architecture::{self, HOST_ARCHITECTURE};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::platform;
use vagga_project::config::VaggaProject;
use vagga_project::config::load::load_project_with;

use crate::verwalter::VerwalterInvocation;

/// Returns the architecture that `application` needs. Errors are left to the upload, which explains them.
pub fn query_architecture(verwalter: &VerwalterInvocation, application: &str) -> Option<String> {
    let mut command = verwalter.app("architecture", application, ()).ok()?;
    let output = command.stderr(Stdio::null()).output().ok()?;
    let name = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| name.trim().into())
}

/// Selects the architecture of the `nodes` for all later builds, and returns the project to build.
pub fn select<'a>(
    project: &'a VaggaProject,
    nodes: Option<&str>,
) -> Result<Cow<'a, VaggaProject>, VaggaError> {
    let Some(nodes) = nodes.filter(|nodes| *nodes != HOST_ARCHITECTURE) else {
        return Ok(Cow::Borrowed(project));
    };
    let target = architecture::known().find(|name| *name == nodes).ok_or_else(|| {
        VaggaError::new(format!(
            "cannot build for the nodes' architecture {nodes:?} on {HOST_ARCHITECTURE}"
        ))
        .with_hint("deploy from a host with the nodes' architecture, such as a CI runner")
    })?;
    common::report!("building for the nodes' architecture {target} on this {HOST_ARCHITECTURE} host");
    platform::select(target);
    // Loading a project substitutes TARGETARCH and similar arguments in its Dockerfiles.
    let mut reloaded = load_project_with(
        &project.root,
        &|name| std::env::var(name).ok(),
        project.variable_source.clone(),
    )?;
    reloaded.work_dir.clone_from(&project.work_dir);
    reloaded.settings.clone_from(&project.settings);
    Ok(Cow::Owned(reloaded))
}

/// Adds the package of the emulator to the error of a cross build, if the host has no usable emulator.
///
/// This is not checked before the build. A Dockerfile that cross-compiles needs no emulator, and inside a CI
/// container the host's emulators work although they are not listed.
pub fn explain_failure(failure: VaggaError) -> VaggaError {
    let is_missing = |target: &&str| !architecture::emulated_in_containers().contains(*target);
    match platform::cross_target().filter(is_missing) {
        Some(target) if failure.exit == exit::LAUNCHER => {
            let earlier = failure.hint.as_ref().map(|hint| format!("{hint}\nhint: "));
            failure.with_hint(format!(
                "{}build steps need an emulator to run {target} programs, and binfmt_misc lists none with the \
                 flag F; install the package qemu-user-static (Debian 13 and later: qemu-user-binfmt)",
                earlier.unwrap_or_default()
            ))
        }
        _ => failure,
    }
}
