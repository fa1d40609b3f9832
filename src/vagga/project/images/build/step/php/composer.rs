//! Sets up PHP and Composer for the PHP build steps.
//!
//! The steps use the container's Composer if there is one. Otherwise they install the distribution's Composer
//! package, because a downloaded Composer installer could not be verified. Composer is removed at the end of
//! the build, unless `keep-composer` is set or the container already had Composer.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;

use super::composer_config::ComposerConfigStep;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::distro::RequiredDistroTool;
use crate::images::build::guest;
use crate::images::build::step::{ImageBuilder, IoErrorContextExt, VaggaError, settings};

/// Directory of the globally installed Composer packages.
pub const COMPOSER_HOME: &str = "/usr/local/lib/composer";
const CACHE_DIR: &str = "/tmp/composer-cache";
const BIN_DIR: &str = "/usr/local/bin";
const DEFAULT_PHP_EXE: &str = "/usr/bin/php";

/// Parent directories of the per-version PHP configuration directories, on Debian and on Alpine.
const PHP_CONFIG_ROOTS: [&str; 2] = ["/etc/php", "/etc"];

/// Restores Composer's environment variables for a container that is based on an existing image. PHP,
/// Composer and the packages are already in the image.
pub fn replay(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let config = config(b)?;
    set_environment(b, &config);
    Ok(())
}

/// Writes the list of installed packages to `composer-list.txt` in the image directory.
pub fn finish(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    let dirs = b.state.used.composer.clone();
    if dirs.is_empty() {
        return Ok(());
    }
    let composer = find_composer(b)?;
    let mut text = Vec::new();
    for dir in dirs {
        let mut command = composer.command(["--no-interaction", "show"]);
        command.work_dir = dir;
        match b.capture_output(&command) {
            Ok(list) => text.extend(list),
            Err(e) => b.progress.warn(&format!(
                "cannot list composer packages: {e}; only the package list saved with the image is \
                 affected, and the build continues"
            )),
        }
    }
    let path = b.image_dir.join("composer-list.txt");
    fs::write(&path, text).with_path("write", &path)
}

/// The Composer script and the PHP interpreter that runs it.
pub struct DetectedComposerTool {
    php: String,
    script: PathBuf,
}

impl DetectedComposerTool {
    /// Returns a command that runs Composer with `arguments`.
    pub fn command<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> InContainerBuildCommand {
        let mut command = InContainerBuildCommand::new([self.php.as_str()]);
        command.argv.push(self.script.clone().into());
        command.argv.extend(arguments.into_iter().map(Into::into));
        command
    }
}

/// Returns the active `!ComposerConfig` settings.
fn config(b: &ImageBuilder) -> Result<ComposerConfigStep, VaggaError> {
    settings(&b.state.composer)
}

/// Ensures that PHP, Composer, its cache and its environment variables are available in the container.
pub fn prepare(b: &mut ImageBuilder) -> Result<DetectedComposerTool, VaggaError> {
    let config = config(b)?;
    let provide_feature = |b: &mut ImageBuilder, feature| b.install_features(&[feature]);
    if config.install_runtime {
        provide_feature(b, RequiredDistroTool::Php)?;
        write_settings(b, &config)?;
    }
    if config.install_dev {
        provide_feature(b, RequiredDistroTool::BuildTools)?;
        provide_feature(b, RequiredDistroTool::PhpDev)?;
    }
    if b.state.distribution.is_some() {
        provide_feature(b, RequiredDistroTool::Git)?;
    }
    link_runtime(b, &config)?;
    set_environment(b, &config);
    b.mount_cache(Path::new(CACHE_DIR), Path::new("composer-cache"))?;
    provide_composer(b, &config)?;
    find_composer(b)
}

fn provide_composer(b: &mut ImageBuilder, config: &ComposerConfigStep) -> Result<(), VaggaError> {
    let existing = find_composer(b).map(|composer| composer.script);
    let feature = match (config.keep_composer, &existing) {
        // The distribution's Composer package may be installed only as a build dependency, which is removed
        // after the build. Request the package again so that it stays in the image.
        (true, Ok(script)) if script == Path::new("/usr/bin/composer") => RequiredDistroTool::ComposerToKeep,
        (_, Ok(_)) => return Ok(()),
        (true, Err(_)) => RequiredDistroTool::ComposerToKeep,
        (false, Err(_)) => RequiredDistroTool::Composer,
    };
    match (b.state.distribution.is_some(), existing) {
        (true, _) => b.with_distribution(|d, b| d.ensure_feature(b, feature)),
        (false, existing) => existing.map(drop),
    }
}

fn find_composer(b: &ImageBuilder) -> Result<DetectedComposerTool, VaggaError> {
    let path = b.environ.get("PATH").cloned().unwrap_or_default();
    let script = guest::find_program(&b.root, Path::new("composer"), &path).map_err(|e| {
        e.with_hint(
            "if the base system has no composer package, use !Download to put composer.phar at \
             /usr/local/bin/composer",
        )
    })?;
    Ok(DetectedComposerTool {
        php: config(b)?.runtime_exe.unwrap_or_else(|| DEFAULT_PHP_EXE.into()),
        script,
    })
}

/// Sets Composer's environment variables for the current build step and all later steps.
fn set_environment(b: &mut ImageBuilder, config: &ComposerConfigStep) {
    let vendor = config
        .vendor_dir
        .clone()
        .unwrap_or_else(|| Path::new(COMPOSER_HOME).join("vendor"));
    for (name, value) in [
        ("COMPOSER_HOME", COMPOSER_HOME),
        ("COMPOSER_VENDOR_DIR", vendor.to_string_lossy().as_ref()),
        ("COMPOSER_BIN_DIR", BIN_DIR),
        ("COMPOSER_CACHE_DIR", CACHE_DIR),
        ("COMPOSER_ALLOW_SUPERUSER", "1"),
    ] {
        b.environ.insert(name.to_string(), value.to_string());
    }
}

/// Creates a `/usr/bin/php` symlink if the interpreter has another name. Scripts expect `#!/usr/bin/env php`
/// or `#!/usr/bin/php` to work.
fn link_runtime(b: &mut ImageBuilder, config: &ComposerConfigStep) -> Result<(), VaggaError> {
    if b.root.lstat(DEFAULT_PHP_EXE).is_ok() {
        return Ok(());
    }
    match config.runtime_exe.clone().or_else(|| newest_runtime(b)) {
        Some(exe) if exe != DEFAULT_PHP_EXE => b
            .root
            .symlink(exe, DEFAULT_PHP_EXE)
            .with_path("create symlink", DEFAULT_PHP_EXE),
        _ => Ok(()),
    }
}

/// Returns the newest versioned PHP executable, such as `/usr/bin/php84` on Alpine.
fn newest_runtime(b: &ImageBuilder) -> Option<String> {
    let entries = b.root.read_dir("/usr/bin").ok()?;
    let number = |name: &str| name.strip_prefix("php")?.parse::<u32>().ok();
    let names = entries.iter().filter_map(|e| e.name.to_str());
    let newest = names.max_by_key(|name| number(name))?;
    number(newest).map(|number| format!("/usr/bin/php{number}"))
}

/// Sets PHP's `include_path` for every installed PHP version and server API (such as CLI or FPM).
fn write_settings(b: &mut ImageBuilder, config: &ComposerConfigStep) -> Result<(), VaggaError> {
    let path = config
        .include_path
        .as_deref()
        .unwrap_or(".:/usr/local/lib/composer");
    if path.contains(['\n', '"']) {
        return Err(VaggaError::new(format!(
            "`include-path` of !ComposerConfig must not contain a newline or a double quote: {path:?}"
        )));
    }
    for dir in settings_directories(b) {
        let file = dir.join("vagga.ini");
        b.root
            .create(&file, 0o644)
            .and_then(|mut f| writeln!(f, "include_path=\"{path}\""))
            .with_path("write", &file)?;
    }
    Ok(())
}

/// Returns PHP's `conf.d` directories, such as `/etc/php/8.4/cli/conf.d` or `/etc/php84/conf.d`.
fn settings_directories(b: &ImageBuilder) -> Vec<PathBuf> {
    let subdirs = |dir: &Path| -> Vec<PathBuf> {
        let entries = b.root.read_dir(dir).unwrap_or_default();
        let dirs = entries.into_iter().filter(|e| e.kind == FileKind::Dir);
        dirs.map(|e| dir.join(e.name)).collect()
    };
    let [debian, alpine] = PHP_CONFIG_ROOTS.map(Path::new);
    let versions = subdirs(debian);
    let debian_dirs = versions.iter().flat_map(|dir| subdirs(dir));
    let alpine_dirs = subdirs(alpine).into_iter().filter(|dir| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("php")
    });
    debian_dirs
        .chain(alpine_dirs)
        .map(|dir| dir.join("conf.d"))
        .filter(|dir| b.root.exists(dir))
        .collect()
}
