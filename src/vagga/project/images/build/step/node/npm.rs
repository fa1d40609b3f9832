//! Sets up Node.js and npm for the Node.js build steps.
//!
//! All packages are installed in npm's global package directory. `/usr/lib/node_modules` is either that
//! directory or a symlink to it. npm's cache persists between builds. The npm registry settings come from the
//! host (see `host_config`).

use std::fs;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use serde_json::Value;

use super::npm_config::NpmConfigStep;
use super::{host_config, manifest, modules};
use crate::images::build::alpine::{repository, system};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::distro::RequiredDistroTool;
use crate::images::build::step::{ImageBuilder, IoErrorContextExt, VaggaError, settings};
use crate::images::version;

/// Path of npm's cache in the container.
const CACHE_DIR: &str = "/tmp/npm-cache";

/// Path of npm's user configuration file during a build. The file is on a tmpfs, so its contents never end up
/// in the image.
const USER_CONFIG: &str = "/run/vagga/npmrc";

/// The npm installation that was detected in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetectedNpmTool {
    exe: String,
    /// npm's global prefix: the directory that contains `bin` and `lib/node_modules`.
    pub prefix: PathBuf,
}

impl DetectedNpmTool {
    pub fn command(&self, arguments: &[&str]) -> InContainerBuildCommand {
        let mut command =
            InContainerBuildCommand::new(std::iter::once(self.exe.as_str()).chain(arguments.iter().copied()));
        command.environ.extend(environ());
        command
    }

    /// Returns whether npm is installed. npm may be missing, because [`prepare_for_yarn`] skips it on Linux
    /// distributions where npm does not work.
    pub fn is_available(&self) -> bool {
        !self.exe.is_empty()
    }

    pub fn global_modules_dir(&self) -> PathBuf {
        self.prefix.join("lib/node_modules")
    }
}

/// Installs `packages` globally. If the list is empty, installs only Node.js and npm.
pub fn install(b: &mut ImageBuilder, packages: &[String]) -> Result<(), VaggaError> {
    let npm = prepare(b, packages)?;
    if packages.is_empty() {
        return Ok(());
    }
    let mut command = npm.command(&["install", "--global"]);
    command.argv.extend(packages.iter().map(Into::into));
    b.run(&command)
}

/// Restores the build state that a Node.js step would have set, without running the step. Used when a
/// container is based on an existing image, which already contains Node.js. The first Node.js step may have
/// installed the default Linux distribution, so this function restores the state of that distribution.
pub fn replay(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    if config(b)?.install_node && b.state.distribution.is_none() {
        system::replay(b, repository::DEFAULT_VERSION)
    } else {
        Ok(())
    }
}

/// Writes the list of installed packages to `npm-list.txt` in the image directory.
pub fn finish(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let Some(npm) = b.state.used.npm.clone() else {
        return Ok(());
    };
    // `npm ls` prints the full list but exits with an error if it finds problems, so ignore its exit code.
    let mut command =
        InContainerBuildCommand::new(["/bin/sh", "-c", "\"$0\" ls --global || :", npm.exe.as_str()]);
    command.environ.extend(environ());
    b.save_package_list(&command, "npm packages", "npm-list.txt")
}

/// Returns the active `!NpmConfig` settings.
pub fn config(b: &ImageBuilder) -> Result<NpmConfigStep, VaggaError> {
    settings(&b.state.npm)
}

/// Ensures that Node.js, npm, npm's cache and npm's configuration are available in the container.
pub fn prepare(b: &mut ImageBuilder, specs: &[String]) -> Result<DetectedNpmTool, VaggaError> {
    let config = config(b)?;
    if config.install_node {
        if b.state.distribution.is_none() {
            let version = repository::DEFAULT_VERSION;
            b.progress
                .note(&format!("no base system specified; using Alpine {version}"));
            system::bootstrap(b, version)?;
        }
        // Install Node.js first, so that a distribution release that is too old is rejected before anything
        // is downloaded.
        b.install_features(&[
            RequiredDistroTool::Node,
            RequiredDistroTool::BuildTools,
            RequiredDistroTool::NodeDev,
        ])?;
    }
    if b.state.distribution.is_some() && specs.iter().any(|spec| manifest::is_git_spec(spec)) {
        b.install_features(&[RequiredDistroTool::Git])?;
    }
    b.mount_cache(Path::new(CACHE_DIR), Path::new("npm-cache"))?;
    write_user_config(b)?;
    let npm = detect_npm(b, &config)?;
    modules::ensure_global_dir(b, &npm.global_modules_dir())?;
    b.state.used.npm = Some(npm.clone());
    Ok(npm)
}

/// Ensures that Node.js and the tools for installing Yarn are available in the container, like [`prepare`].
/// Yarn is normally installed later from the npm registry. On Linux distributions where npm does not work,
/// this function installs the distribution's `yarn` package instead.
pub fn prepare_for_yarn(b: &mut ImageBuilder, specs: &[String]) -> Result<DetectedNpmTool, VaggaError> {
    let lacks_npm = b.state.distribution.as_ref().is_some_and(|d| d.lacks_npm());
    if !lacks_npm || !config(b)?.install_node {
        return prepare(b, specs);
    }
    b.install_features(&[RequiredDistroTool::BuildTools])?;
    if specs.iter().any(|spec| manifest::is_git_spec(spec)) {
        b.install_features(&[RequiredDistroTool::Git])?;
    }
    let packages = ["nodejs", "yarn"].map(String::from);
    b.with_distribution(|d, b| d.install(b, &packages))?;
    write_user_config(b)?;
    Ok(DetectedNpmTool {
        exe: String::new(),
        prefix: "/usr".into(),
    })
}

fn detect_npm(b: &mut ImageBuilder, config: &NpmConfigStep) -> Result<DetectedNpmTool, VaggaError> {
    let mut npm = DetectedNpmTool {
        exe: config.npm_exe.clone(),
        prefix: PathBuf::new(),
    };
    let prefix = b
        .capture_output(&npm.command(&["prefix", "--global"]))
        .map_err(|e| {
            e.or_hint(
                "if !NpmConfig has `install-node: false`, remove that key so that vagga installs npm; if \
                 npm is installed elsewhere, set `npm-exe` in !NpmConfig to its absolute path",
            )
        })?;
    npm.prefix = PathBuf::from(String::from_utf8_lossy(&prefix).trim());
    if npm.prefix.is_absolute() {
        Ok(npm)
    } else {
        Err(VaggaError::new(format!(
            "`{} prefix --global` printed {:?}, which is not an absolute path; check `npm-exe` and npm's \
             `prefix` setting in the container",
            npm.exe, npm.prefix
        )))
    }
}

pub fn environ() -> impl Iterator<Item = (String, String)> {
    [
        ("npm_config_cache", CACHE_DIR),
        ("npm_config_userconfig", USER_CONFIG),
        ("npm_config_audit", "false"),
        ("npm_config_fund", "false"),
        ("npm_config_progress", "false"),
        ("npm_config_update_notifier", "false"),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_string(), value.to_string()))
}

fn write_user_config(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let text = host_config::registry_settings();
    b.root
        .mkdir_all("/run/vagga", 0o755)
        .and_then(|()| b.root.create(USER_CONFIG, 0o600))
        .and_then(|mut file| std::io::Write::write_all(&mut file, text.as_bytes()))
        .with_path("write", USER_CONFIG)
}

/// Reads and parses a JSON file in the project.
pub fn read_json(path: &Path) -> Result<Value, VaggaError> {
    let text = fs::File::open(path)
        .and_then(common::text::read)
        .with_path("read", path)?;
    version::parse_json(path, &text).map_err(VaggaError::new)
}
