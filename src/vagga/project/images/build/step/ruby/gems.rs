//! Sets up Ruby, RubyGems and Bundler for the Ruby build steps.

use std::path::{Path, PathBuf};

use super::gem_config::GemConfigStep;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::distro::RequiredDistroTool;
use crate::images::build::guest;
use crate::images::build::step::{ImageBuilder, VaggaError, settings};

/// Directory in which the executables of gems are installed.
pub const BIN_DIR: &str = "/usr/local/bin";

/// Writes the list of installed gems to `gems-list.txt` in the image directory.
pub fn finish(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let Some(gem) = b.state.used.gem.clone() else {
        return Ok(());
    };
    let command = InContainerBuildCommand::new([gem.as_str(), "list", "--local"]);
    b.save_package_list(&command, "gems", "gems-list.txt")
}

pub fn provide_feature(b: &mut ImageBuilder, feature: RequiredDistroTool) -> Result<(), VaggaError> {
    b.install_features(&[feature])
}

/// Returns the active `!GemConfig` settings.
fn config(b: &ImageBuilder) -> Result<GemConfigStep, VaggaError> {
    settings(&b.state.gem)
}

/// Ensures that Ruby, RubyGems and the gem cache are available in the container. Returns the `gem`
/// executable.
pub fn prepare(b: &mut ImageBuilder) -> Result<String, VaggaError> {
    let config = config(b)?;
    if config.install_ruby {
        b.install_features(&[
            RequiredDistroTool::BuildTools,
            RequiredDistroTool::Ruby,
            RequiredDistroTool::RubyDev,
        ])?;
    }
    let gem = config.gem_exe.clone().unwrap_or_else(|| "/usr/bin/gem".into());
    if b.state.used.gem.as_ref() == Some(&gem) {
        return Ok(gem);
    }
    let dir = b
        .capture_output(&InContainerBuildCommand::new([gem.as_str(), "env", "gemdir"]))
        .map_err(|e| {
            e.or_hint(
                "check that `gem-exe` of !GemConfig names an installed `gem` program; if you set \
                 `install-ruby: false`, install Ruby in an earlier step",
            )
        })?;
    let dir = PathBuf::from(String::from_utf8_lossy(&dir).trim());
    if !dir.is_absolute() {
        return Err(VaggaError::new(format!(
            "`{gem} env gemdir` printed {dir:?}, which is not an absolute path; check `gem-exe` and \
             GEM_HOME in the container"
        )));
    }
    b.mount_cache(&dir.join("cache"), Path::new("gems-cache"))?;
    if config.gem_exe.is_none() && config.update_gem && !is_apt(b) {
        update(b, &gem)?;
    }
    b.state.used.gem = Some(gem.clone());
    Ok(gem)
}

/// Returns true if the container's Linux distribution uses apt. On Debian and Ubuntu, RubyGems can be updated
/// only through the distribution's package.
fn is_apt(b: &mut ImageBuilder) -> bool {
    let distribution = b.state.distribution.as_mut();
    distribution.is_some_and(|d| d.as_apt().is_some())
}

/// Updates RubyGems itself.
fn update(b: &mut ImageBuilder, gem: &str) -> Result<(), VaggaError> {
    b.run(&InContainerBuildCommand::new([
        gem,
        "update",
        "--system",
        "--no-document",
    ]))
    .map_err(|e| {
        e.or_hint("add `!GemConfig { update-gem: false }` to keep the RubyGems version of the base system")
    })
}

pub fn rubygems_version(b: &mut ImageBuilder, gem: &str) -> Result<String, VaggaError> {
    let text = b.capture_output(&InContainerBuildCommand::new([gem, "--version"]))?;
    Ok(String::from_utf8_lossy(&text).trim().to_string())
}

/// Installs Bundler if it is missing. Uses the distribution's package, or the `bundler` gem if the container
/// provides its own Ruby. Bundler stays in the image, because the wrapper scripts (binstubs) that it
/// generates load it at run time.
pub fn provide_bundler(b: &mut ImageBuilder, gem: &str) -> Result<(), VaggaError> {
    let path = b.environ.get("PATH").cloned().unwrap_or_default();
    if guest::find_program(&b.root, Path::new("bundle"), &path).is_ok() {
        return Ok(());
    }
    if config(b)?.install_ruby {
        provide_feature(b, RequiredDistroTool::Bundler)
    } else {
        b.run(&InContainerBuildCommand::new([
            gem,
            "install",
            "--bindir",
            BIN_DIR,
            "--no-document",
            "bundler",
        ]))
    }
}
