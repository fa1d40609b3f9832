//! The commands `vagga build` and `vagga pull`, which update the images of services and containers.

use std::collections::{BTreeMap, BTreeSet};

use common::cli::{PositionalArg, PositionalArgArity};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_deploy::plan::registry_images::registry_images;
use vagga_project::config::SetupStep;
use vagga_project::config::build_args::{self, SavedBuildArgs};
use vagga_project::images::build;
use vagga_project::images::build::dockerfile::downloads;
use vagga_project::storage::{ContainerImage, pulls};
use vagga_run::setup::service_root;

use super::{
    BuiltinCommand, BuiltinCommandHandler, CONTAINER, ParsedVaggaArgs, ProjectStorage, VaggaCliOptionSpec,
    VaggaError, VaggaGlobalOptions, VaggaProject, flag, names,
};
use crate::compose_consent;
use crate::dispatch::env_var;
use crate::one_off;
use crate::project::load_checked;
use crate::table::ignored_flag;

const FORCE: VaggaCliOptionSpec = flag(
    &["--force", "--no-cache"],
    "Rebuild even if the container is up to date",
)
.suggest_first(1);
const PULL_BASES: VaggaCliOptionSpec = flag(&["--pull"], "Also rebuild if the tag of a base image has moved");
const BUILD_ARG: VaggaCliOptionSpec = flag(
    &["--build-arg"],
    "Set an ARG of the Dockerfile until the next build command; NAME alone passes on your value",
)
.takes("NAME=VALUE");
const IGNORE_FAILURES: VaggaCliOptionSpec = flag(
    &["--ignore-pull-failures"],
    "Only warn about images that cannot be downloaded",
);
const QUIET: VaggaCliOptionSpec = ignored_flag(&["-q", "--quiet"]);
const NAMES: PositionalArg = PositionalArg {
    name: "name",
    arity: PositionalArgArity::Rest,
    help: "Services or containers (default: all services)",
    ..CONTAINER
};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "build",
    "Build a container or a service's image unless it is up to date",
    BuiltinCommandHandler::Project(run_build),
)
.examples(&[
    "vagga build",
    "vagga build --force web",
    "vagga build --pull --build-arg UID=1000 web",
])
.flags(&[
    FORCE,
    PULL_BASES,
    BUILD_ARG,
    QUIET,
    ignored_flag(&["--progress"]).takes("MODE"),
    ignored_flag(&["--force-rm", "--no-rm", "--parallel", "--compress"]),
])
.positionals(&[NAMES]);

pub const PULL: BuiltinCommand = BuiltinCommand::new(
    "pull",
    "Download the current versions of the services' registry images",
    BuiltinCommandHandler::Project(run_pull),
)
.examples(&["vagga pull", "vagga pull db"])
.flags(&[
    IGNORE_FAILURES,
    QUIET,
    ignored_flag(&["--ignore-buildable", "--parallel", "--no-parallel"]),
])
.positionals(&[NAMES])
.uncommon()
.overridable();

/// Returns the containers that the arguments select. Services with the same image share one container.
fn select<'a>(
    project: &'a VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &'a ParsedVaggaArgs,
) -> Result<BTreeSet<&'a str>, VaggaError> {
    let config = &project.config;
    let mut containers = BTreeSet::new();
    for name in &parsed.positionals {
        let container = if names::means_service(config, globals, name) {
            &one_off::find_service(project, name)?.config.container
        } else {
            name
        };
        names::check_container(config, container)?;
        containers.insert(container.as_str());
    }
    if parsed.positionals.is_empty() {
        let services =
            names::services(config).filter(|(group, name, _)| project.includes_by_default(group, name));
        containers.extend(services.map(|(.., container)| container));
    }
    if containers.is_empty() {
        return Err(VaggaError::new("default services not found in this project")
            .with_hint("name a container; `vagga list --containers` lists them"));
    }
    Ok(containers)
}

fn run_build(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let mut containers = select(project, globals, parsed)?;
    // As in Compose, rebuilding everything must not upgrade the database.
    containers.retain(|name| !parsed.positionals.is_empty() || !project.is_ready_made_image(name));
    let mut declared = containers.clone();
    if parsed.positionals.is_empty() {
        declared.extend(compose_consent::left_out_services(project, &containers));
    }
    compose_consent::check_builds(project, &declared)?;
    let storage = ProjectStorage::open(project)?;
    let build_all = |project: &VaggaProject| {
        for name in &containers {
            downloads::refresh(project, &storage, name, globals.build_mode)?;
            if parsed.has(PULL_BASES.key) && !parsed.has(FORCE.key) && !project.is_ready_made_image(name) {
                build_on_current_bases(project, &storage, name, globals.build_mode)?;
            } else {
                build::ensure(project, &storage, name, globals.build_mode, parsed.has(FORCE.key))?;
            }
            mark_outdated(project, &storage, name, &parsed.positionals);
        }
        Ok(0)
    };
    let previous = build_args::read(&project.root)?;
    let updated = replace_build_args(project, previous.clone(), &containers, parsed)?;
    if updated == previous {
        return build_all(project);
    }
    build_args::write(&project.root, &updated)?;
    // Dockerfiles are expanded while the project is loaded.
    let result = load_checked(globals).and_then(|project| build_all(&project));
    if result.is_err() {
        build_args::write(&project.root, &previous)?;
    }
    result
}

/// Replaces the saved arguments of `containers` with those of the command line.
fn replace_build_args(
    project: &VaggaProject,
    mut saved: SavedBuildArgs,
    containers: &BTreeSet<&str>,
    parsed: &ParsedVaggaArgs,
) -> Result<SavedBuildArgs, VaggaError> {
    let mut args = BTreeMap::new();
    for text in parsed.values(BUILD_ARG.key) {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_string())),
            None => (text.as_str(), env_var(&text)),
        };
        if name.is_empty() {
            return Err(COMMAND.usage_failure("--build-arg needs a name; write NAME=VALUE"));
        }
        match value {
            Some(value) => drop(args.insert(name.to_string(), value)),
            None => log::warn!("ignoring --build-arg {name}, which is not set in your shell"),
        }
    }
    for &name in containers {
        let mut steps = project
            .config
            .containers
            .get(name)
            .into_iter()
            .flat_map(|container| &container.setup);
        let key = build_args::key(&project.compose.name, name);
        if args.is_empty() {
            saved.remove(&key);
        } else if steps.any(|step| matches!(step, SetupStep::Instruction(_) | SetupStep::Dockerfile(_))) {
            common::report!(
                "vagga: {name} keeps these build arguments until the next build command, except in deployments"
            );
            saved.insert(key, args.clone());
        } else {
            log::warn!("ignoring --build-arg for {name}, which has no Dockerfile");
        }
    }
    Ok(saved)
}

/// Builds the container `name` from the images that the tags of its base images currently name.
fn build_on_current_bases(
    project: &VaggaProject,
    storage: &ProjectStorage,
    name: &str,
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    let mut digests = Vec::new();
    for (reference, step) in registry_images(project, name) {
        let lookup = step.lookup(&project.settings)?;
        digests.push((
            reference,
            lookup.find(&mut |_, image| Ok(image.resolved_today().digest))?,
        ));
    }
    let is_outdated = |image: ContainerImage| {
        let used = pulls::read(&image.dir);
        digests.iter().any(|(reference, digest)| {
            used.get(reference)
                .is_none_or(|pull| pull.image.digest != *digest)
        })
    };
    // Even a new image can get an old base from the layer cache.
    if storage.current_image(name).is_none_or(is_outdated)
        || is_outdated(build::ensure(project, storage, name, mode, false)?)
    {
        build::ensure(project, storage, name, mode, true)?;
    }
    Ok(())
}

/// Makes the next `up` recreate the Compose services that use `container`. Those that `names` has take precedence,
/// because in Compose each service has its own build.
fn mark_outdated(project: &VaggaProject, storage: &ProjectStorage, container: &str, names: &[String]) {
    let users = names::services(&project.config)
        .filter(|(group, _, own)| *own == container && project.is_compose_group(group));
    let users = Vec::from_iter(users.map(|(_, service, _)| service));
    let is_named = |service: &str| names.iter().any(|name| name == service);
    let selects_all = !users.iter().copied().any(is_named);
    for service in users
        .into_iter()
        .filter(|service| selects_all || is_named(service))
    {
        service_root::mark_outdated(project, storage, service, container);
    }
}

/// Updates the registry image that the container `name` consists of. An unchanged image stays.
pub fn pull_image(
    project: &VaggaProject,
    storage: &ProjectStorage,
    name: &str,
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    if registry_images(project, name).is_empty() {
        // An archive has no tag to look up.
        build::ensure(project, storage, name, mode, true)?;
    } else {
        build_on_current_bases(project, storage, name, mode)?;
    }
    mark_outdated(project, storage, name, &[]);
    Ok(())
}

fn run_pull(
    project: &VaggaProject,
    globals: &VaggaGlobalOptions,
    parsed: &ParsedVaggaArgs,
) -> Result<u8, VaggaError> {
    let containers = select(project, globals, parsed)?;
    let storage = ProjectStorage::open(project)?;
    for name in containers {
        if project.is_ready_made_image(name) {
            match pull_image(project, &storage, name, globals.build_mode) {
                // Higher codes stand for signals.
                Err(failure) if parsed.has(IGNORE_FAILURES.key) && failure.exit <= 128 => {
                    log::warn!("cannot pull {name}: {failure}")
                }
                result => result?,
            }
        } else {
            super::output::err(&format!(
                "skipping {name}, which is built; to update its base image, run `vagga build --force {name}`\n"
            ));
        }
    }
    Ok(0)
}
