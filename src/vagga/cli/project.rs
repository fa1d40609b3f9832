//! Loads as much of the project as a command needs.

use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::VaggaGlobalOptions;
use vagga_deploy::deploy_file::{ApplicationDeployFile, SUFFIX};
use vagga_project::config::compose::ProjectVariableSource;
use vagga_project::config::load::{load_project_with, load_without_config};
use vagga_project::config::lookup::{self, ProjectConfigFiles};
use vagga_project::config::shell_variables::VariableDecision;
use vagga_project::config::{VaggaProject, VaggaSettings, load_orphaned_project, owner, settings_files};
use vagga_project::storage::{ProjectStorage, VAGGA_DIR, VOLUMES_DIR, other_directory};
use vagga_run::running_groups::RunningServiceGroups;

use super::compose_consent;
use super::compose_selection::{self, resolve_files, search_dir};
use super::dispatch::{current_dir, env_var};

pub fn variable_source(
    globals: &VaggaGlobalOptions,
    dir: &Path,
) -> Result<ProjectVariableSource, VaggaError> {
    let passed = globals.use_env.iter().map(|name| (name.clone(), env_var(name)));
    let values = passed.chain(globals.environ.clone());
    Ok(ProjectVariableSource {
        values: values.filter_map(|(name, value)| Some((name, value?))).collect(),
        is_deployment: globals.application.is_some(),
        deployed_paths: None,
        env_files: globals.env_files.iter().map(|file| dir.join(file)).collect(),
        compose_files: compose_selection::files(globals, dir)?,
        project_dir: compose_selection::project_dir(globals, dir)?,
        default_dir: PathBuf::new(),
        work_dir: PathBuf::new(),
        decide: Some(compose_consent::decide_variables),
        has_accepted: Some(compose_consent::has_accepted),
        project_name: globals.project_name.clone(),
        profiles: globals.profiles.clone(),
    })
}

/// Finds the project without reading its files.
pub fn locate(globals: &VaggaGlobalOptions) -> Option<ProjectConfigFiles> {
    let files = compose_selection::files(globals, &current_dir().ok()?);
    lookup::locate(&search_dir(globals).ok()?, &files.unwrap_or_default())
}

/// Returns the directory of the deploy file, if only that file marks the project. It then names the Compose files.
fn deploy_file_root(globals: &VaggaGlobalOptions) -> Option<PathBuf> {
    let application = globals
        .application
        .as_ref()
        .filter(|_| globals.compose_files.is_empty())?;
    let dir = current_dir().ok()?;
    let root = dir
        .ancestors()
        .find(|dir| dir.join(format!("{application}{SUFFIX}")).exists())?;
    let is_other_compose_project = |files: ProjectConfigFiles| files.is_compose_only() && files.root != root;
    locate(globals)
        .is_none_or(is_other_compose_project)
        .then(|| root.into())
}

/// Returns the project directory, or the current directory outside a project.
pub fn root(globals: &VaggaGlobalOptions) -> Result<PathBuf, VaggaError> {
    deploy_file_root(globals)
        .or_else(|| Some(locate(globals)?.root))
        .map_or_else(current_dir, Ok)
}

/// Returns the directory that selects the cluster, and validates the user's settings. This works in any directory,
/// and in a broken checkout.
pub fn cluster_root(globals: &VaggaGlobalOptions) -> Result<PathBuf, VaggaError> {
    let root = root(globals)?;
    settings_files::read_user(&root, &env_var)?;
    Ok(root)
}

/// Finds and loads the project that contains the current directory. It asks no question, so the result is suitable
/// only for describing the project.
pub fn load(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    load_with(globals, compose_consent::remembered_variables)
}

/// Like [`load`], with another way to decide about shell variables.
pub fn load_with(globals: &VaggaGlobalOptions, decide: VariableDecision) -> Result<VaggaProject, VaggaError> {
    let mut dir = search_dir(globals)?;
    let mut variables = variable_source(globals, &current_dir()?)?;
    variables.decide = Some(decide);
    if let Some((root, application)) = deploy_file_root(globals).zip(globals.application.as_ref()) {
        let file = ApplicationDeployFile::load(&load_without_config(root.clone(), &env_var)?, application)?;
        variables.compose_files = resolve_files(&root, &file.config.compose.unwrap_or_default().files)?;
        dir = root;
    }
    load_project_with(&dir, &env_var, variables)
}

/// Like [`load`], for a command line without global options.
pub fn load_default() -> Result<VaggaProject, VaggaError> {
    load(&VaggaGlobalOptions::default())
}

/// Reads the user's settings for the current project, or for the current directory if there is no project.
pub fn user_settings(globals: &VaggaGlobalOptions) -> Result<VaggaSettings, VaggaError> {
    let root = locate(globals).map_or(search_dir(globals)?, |files| files.root);
    settings_files::read_user(&root, &env_var)
}

/// Loads the project with the user's decisions about shell variables, and checks its owner.
pub fn load_checked(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let load = || check_owner(load_with(globals, compose_consent::decide_variables)?, globals);
    let project = load()?;
    // The Compose model sees existing volumes only through their link, which opening the storage restores.
    let has_storage = || ProjectStorage::open_existing(&project).is_ok_and(|storage| storage.is_some());
    check_directory(match lacks_volumes_link(&project) && has_storage() {
        true => load()?,
        false => project,
    })
}

fn lacks_volumes_link(project: &VaggaProject) -> bool {
    !project.compose.services.is_empty() && !project.root.join(VAGGA_DIR).join(VOLUMES_DIR).exists()
}

/// Searches the other storage directories only if the Compose file may have been used from elsewhere.
fn check_directory(project: VaggaProject) -> Result<VaggaProject, VaggaError> {
    let first = project.compose.files.first();
    let is_below_root = first.is_some_and(|file| file.contains('/'));
    if !project.variable_source.is_deployment && (is_below_root || lacks_volumes_link(&project)) {
        other_directory::check(&project)?;
    }
    Ok(project)
}

/// Like [`load_checked`], but asks no question.
pub fn load_to_describe(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    check_owner(load(globals)?, globals)
}

fn check_owner(mut project: VaggaProject, globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    project.settings.verbose |= globals.verbose;
    if !globals.ignore_owner_check {
        owner::check(&project)?;
    }
    Ok(project)
}

/// Like [`load_checked`], but tolerates an invalid or deleted configuration while a service group is running.
/// A background group has no terminal, so the user could not stop it otherwise.
pub fn load_to_control(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let with_running_group = || {
        let dir = search_dir(globals).ok()?;
        let root = locate(globals)
            .map(|files| files.root)
            .or_else(|| lookup::find_orphaned_project(&dir))?;
        let mut project = load_without_config(root, &env_var).ok()?;
        let name = globals
            .project_name
            .clone()
            .or_else(|| env_var(vagga_compose::PROJECT_NAME_VARIABLE));
        project.compose.name = vagga_compose::normalize_project_name(&name.unwrap_or_default());
        project.variable_source.compose_files =
            compose_selection::files(globals, &current_dir().ok()?).ok()?;
        // Listing the groups would create the storage.
        let may_list = ConfinedRootDir::open(&project.root)
            .and_then(|root| root.lstat(".vagga"))
            .is_ok()
            && (globals.ignore_owner_check || owner::check(&project).is_ok());
        (may_list && RunningServiceGroups::for_project(&project).ok()?.has_group()).then_some(project)
    };
    let loaded = load_with(globals, compose_consent::decide_stack_variables);
    match loaded.and_then(|project| check_owner(project, globals)) {
        Err(failure) if failure.exit == exit::CONFIG => {
            let project = with_running_group().ok_or(failure)?;
            // A group that was started with `-f` needs no file with a standard name.
            if locate(globals).is_some() {
                log::warn!("cannot load the project's configuration; `vagga check` shows the problem");
            }
            Ok(project)
        }
        result => result.and_then(check_directory),
    }
}

/// Returns the project that `clean --everything` cleans. If the nearest project directory has images but its
/// configuration file was deleted, returns that project and not a project in a parent directory.
pub fn load_to_remove(globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
    let orphaned = load_orphaned_project(&search_dir(globals)?, &env_var)?;
    let Some(project) = orphaned.filter(|_| globals.compose_files.is_empty()) else {
        return load_checked(globals);
    };
    if !globals.ignore_owner_check {
        owner::check(&project)?;
    }
    Ok(project)
}
