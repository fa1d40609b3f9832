//! The commands `vagga build` and `vagga pull`, which update the images of services and containers.

use std::collections::{BTreeMap, BTreeSet};

use common::cli::{CliOption, PositionalArg, flag, option, options, positional};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_deploy::plan::registry_images::registry_images;
use vagga_project::config::SetupStep;
use vagga_project::config::build_args::{self, SavedBuildArgs};
use vagga_project::images::build;
use vagga_project::images::build::dockerfile::downloads;
use vagga_project::storage::{ContainerImage, pulls};
use vagga_run::setup::service_root;

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
};
use crate::compose_consent;
use crate::dispatch::env_var;
use crate::one_off;
use crate::project::load_checked;
use crate::table::ignored;

const QUIET: CliOption = ignored(flag(&["-q", "--quiet"]));
const NAMES: PositionalArg = positional("name")
    .help("Services or containers (default: all services)")
    .complete(CONTAINER.completion);

options! {
    struct BuildOptions {
        /// Rebuild even if the container is up to date
        force: bool = flag(&["--force", "--no-cache"]).suggest_first(1),
        /// Also rebuild if the tag of a base image has moved
        pull_bases: bool = flag(&["--pull"]),
        /// Set an ARG of the Dockerfile until the next build command; NAME alone passes on your value
        build_args: Vec<String> = option(&["--build-arg"], "NAME=VALUE"),
        _quiet: bool = QUIET,
        _progress: Option<String> = ignored(option(&["--progress"], "MODE")),
        _docker_flags: bool = ignored(flag(&["--force-rm", "--no-rm", "--parallel", "--compress"])),
        names: Vec<String> = NAMES,
    }

    struct PullOptions {
        /// Only warn about images that cannot be downloaded
        ignore_failures: bool = flag(&["--ignore-pull-failures"]),
        _quiet: bool = QUIET,
        _docker_flags: bool = ignored(flag(&["--ignore-buildable", "--parallel", "--no-parallel"])),
        names: Vec<String> = NAMES,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "build",
    "Build a container or a service's image unless it is up to date",
    &Handler::Project(run_build),
)
.examples(&[
    "vagga build",
    "vagga build --force web",
    "vagga build --pull --build-arg UID=1000 web",
]);

pub const PULL: BuiltinCommand = BuiltinCommand::new(
    "pull",
    "Download the current versions of the services' registry images",
    &Handler::Project(run_pull),
)
.examples(&["vagga pull", "vagga pull db"])
.uncommon()
.overridable();

/// Returns the containers that the arguments select. Services with the same image share one container.
fn select<'a>(
    project: &'a VaggaProject,
    globals: &VaggaGlobalOptions,
    requested: &'a [String],
) -> Result<BTreeSet<&'a str>, VaggaError> {
    let config = &project.config;
    let mut containers = BTreeSet::new();
    for name in requested {
        let container = if names::means_service(config, globals, name) {
            &one_off::find_service(project, name)?.config.container
        } else {
            name
        };
        names::check_container(config, container)?;
        containers.insert(container.as_str());
    }
    if requested.is_empty() {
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
    options: BuildOptions,
) -> Result<u8, VaggaError> {
    let mut containers = select(project, globals, &options.names)?;
    // As in Compose, rebuilding everything must not upgrade the database.
    containers.retain(|name| !options.names.is_empty() || !project.is_ready_made_image(name));
    let mut declared = containers.clone();
    if options.names.is_empty() {
        declared.extend(compose_consent::left_out_services(project, &containers));
    }
    compose_consent::check_builds(project, &declared)?;
    let storage = ProjectStorage::open(project)?;
    let build_all = |project: &VaggaProject| {
        for name in &containers {
            downloads::refresh(project, &storage, name, globals.build_mode)?;
            if options.pull_bases && !options.force && !project.is_ready_made_image(name) {
                build_on_current_bases(project, &storage, name, globals.build_mode)?;
            } else {
                build::ensure(project, &storage, name, globals.build_mode, options.force)?;
            }
            mark_outdated(project, &storage, name, &options.names);
        }
        Ok(0)
    };
    let previous = build_args::read(&project.root)?;
    let updated = replace_build_args(project, previous.clone(), &containers, &options.build_args)?;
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
    requested: &[String],
) -> Result<SavedBuildArgs, VaggaError> {
    let mut args = BTreeMap::new();
    for text in requested {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_string())),
            None => (text.as_str(), env_var(text)),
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
    options: PullOptions,
) -> Result<u8, VaggaError> {
    let containers = select(project, globals, &options.names)?;
    let storage = ProjectStorage::open(project)?;
    for name in containers {
        if project.is_ready_made_image(name) {
            match pull_image(project, &storage, name, globals.build_mode) {
                // Higher codes stand for signals.
                Err(failure) if options.ignore_failures && failure.exit <= 128 => {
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
