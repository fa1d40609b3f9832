//! Determines the Compose files and the project name from the global options and the shell.

use std::path::{Path, PathBuf};

use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::VaggaGlobalOptions;
use vagga_compose::COMPOSE_FILE_NAMES;
use vagga_compose::variables::parse_env_file;
use vagga_project::config::{load, lookup};

use super::dispatch::{current_dir, env_var};

/// Returns the absolute paths of the Compose files `names`.
pub fn resolve_files(dir: &Path, names: &[String]) -> Result<Vec<PathBuf>, VaggaError> {
    let resolve = |name: &String| {
        let path = Some(dir.join(name)).filter(|path| path.is_file());
        let resolved =
            path.and_then(|path| Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?)));
        resolved.ok_or_else(|| {
            VaggaError::new(format!(
                "cannot find the Compose file {name:?} in {dir:?}; correct its path"
            ))
            .with_exit(exit::CONFIG)
        })
    };
    names.iter().map(resolve).collect()
}

/// Returns the absolute paths of `-f`, or else of the shell's `COMPOSE_FILE`.
pub fn files(globals: &VaggaGlobalOptions, cwd: &Path) -> Result<Vec<PathBuf>, VaggaError> {
    let list = env_var("COMPOSE_FILE")
        .or_else(|| list_in_env_files(globals, cwd))
        .unwrap_or_default();
    let is_overridden = globals.environ.iter().any(|(name, _)| name == "COMPOSE_FILE");
    if list.is_empty() || is_overridden || !globals.compose_files.is_empty() || globals.application.is_some()
    {
        return resolve_files(cwd, &globals.compose_files);
    }
    let project = lookup::locate(cwd, &[]);
    // The variable is meant for Docker if vagga.yaml does not use Compose files.
    if project
        .as_ref()
        .is_some_and(|files| load::read_files(files, false).config.compose.is_none())
    {
        return Ok(Vec::new());
    }
    let separator = env_var("COMPOSE_PATH_SEPARATOR").filter(|text| !text.is_empty());
    let names = list.split(separator.as_deref().unwrap_or(":"));
    let names = Vec::from_iter(names.filter(|name| !name.is_empty()).map(String::from));
    resolve_files(cwd, &names)
        .or_else(|failure| resolve_files(&project.ok_or(failure)?.root, &names))
        .map_err(|failure| failure.with_hint("the name comes from COMPOSE_FILE"))
}

/// Returns the `COMPOSE_FILE` of `--env-file`, if nothing else marks a project. A project reads that variable itself.
fn list_in_env_files(globals: &VaggaGlobalOptions, cwd: &Path) -> Option<String> {
    let list = globals.env_files.iter().rev().find_map(|file| {
        let text = std::fs::read_to_string(cwd.join(file)).ok()?;
        parse_env_file("", &text).ok()?.0.remove("COMPOSE_FILE")
    })?;
    lookup::locate(cwd, &[]).is_none().then_some(list)
}

/// Returns the absolute path of `--project-directory`.
pub fn project_dir(globals: &VaggaGlobalOptions, cwd: &Path) -> Result<Option<PathBuf>, VaggaError> {
    let resolve = |name: &String| {
        let dir = cwd.join(name).canonicalize().ok().filter(|dir| dir.is_dir());
        dir.ok_or_else(|| {
            VaggaError::new(format!(
                "--project-directory: {name:?} is not a directory; correct its path"
            ))
            .with_exit(exit::CONFIG)
        })
    };
    globals.project_dir.as_ref().map(resolve).transpose()
}

/// Returns the directory in which the search for the project starts.
pub fn search_dir(globals: &VaggaGlobalOptions) -> Result<PathBuf, VaggaError> {
    let cwd = current_dir()?;
    let Some(dir) = project_dir(globals, &cwd)? else {
        return Ok(cwd);
    };
    if !files(globals, &cwd)?.is_empty() {
        return Ok(if dir.starts_with(&cwd) { cwd } else { dir });
    }
    let own_file = COMPOSE_FILE_NAMES
        .iter()
        .map(|name| dir.join(name))
        .find(|file| file.exists());
    match lookup::locate(&dir, &[]).zip(own_file) {
        Some((project, file)) if dir.strip_prefix(&project.root) != Ok(&project.compose_dir) => {
            Err(VaggaError::new(format!(
                "the vagga.yaml of {:?} takes precedence over {file:?}; select that file with -f",
                project.root
            )))
        }
        _ => Ok(dir),
    }
}
