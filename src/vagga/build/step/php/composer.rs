//! PHP and composer, as the steps of this room need them.
//!
//! composer is the one that is in the container, else that of the base system: an installer fetched from the
//! network could not be verified. It is gone at the end unless it is to be kept, or was there before.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use super::composer_config::ComposerConfig;
use crate::sys::fs::Kind;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::distro::Feature;
use crate::vagga::build::guest;
use crate::vagga::build::step::{settings, Builder, Failure, IoContext};

/// Where packages for the whole container are.
pub const HOME: &str = "/usr/local/lib/composer";
const CACHE: &str = "/tmp/composer-cache";
const BIN: &str = "/usr/local/bin";
const PHP: &str = "/usr/bin/php";

/// Directories that hold the directories of PHP's versions: Debian, Alpine.
const CONFIGURATIONS: [&str; 2] = ["/etc/php", "/etc"];

/// A derived container has everything but the variables.
pub fn replay(b: &mut Builder) -> Result<(), Failure> {
    let config = config(b)?;
    set_environment(b, &config);
    Ok(())
}

/// Lists what is installed.
pub fn finish(b: &mut Builder) -> Result<(), Failure> {
    let dirs = b.state.used.composer.clone();
    if dirs.is_empty() {
        return Ok(());
    }
    let composer = find(b)?;
    let mut text = Vec::new();
    for dir in dirs {
        let mut command = composer.command(["--no-interaction", "show"]);
        command.work_dir = dir;
        match b.output_of(&command) {
            Ok(list) => text.extend(list),
            Err(e) => b.progress.warn(&format!(
                "cannot list composer packages: {e}; only the package list saved with the image is \
                 affected, and the build continues"
            )),
        }
    }
    let path = b.image_dir.join("composer-list.txt");
    fs::write(&path, text).at("write", &path)
}

/// composer and the interpreter that runs it.
pub struct Composer {
    php: String,
    script: PathBuf,
}

impl Composer {
    /// A run of composer with these arguments.
    pub fn command<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> GuestCommand {
        let mut command = GuestCommand::new([self.php.as_str()]);
        command.argv.push(self.script.clone().into());
        command.argv.extend(arguments.into_iter().map(Into::into));
        command
    }
}

/// The settings in force.
fn config(b: &Builder) -> Result<ComposerConfig, Failure> {
    settings(&b.state.composer)
}

/// Sees that php, composer, its directories and its environment are there.
pub fn prepare(b: &mut Builder) -> Result<Composer, Failure> {
    let config = config(b)?;
    let need = |b: &mut Builder, feature| b.provide(&[feature]);
    if config.install_runtime {
        need(b, Feature::Php)?;
        write_settings(b, &config)?;
    }
    if config.install_dev {
        need(b, Feature::BuildTools)?;
        need(b, Feature::PhpDev)?;
    }
    if b.state.distribution.is_some() {
        need(b, Feature::Git)?;
    }
    link_runtime(b, &config)?;
    set_environment(b, &config);
    b.mount_cache(Path::new(CACHE), Path::new("composer-cache"))?;
    provide_composer(b, &config)?;
    find(b)
}

fn provide_composer(b: &mut Builder, config: &ComposerConfig) -> Result<(), Failure> {
    let found = find(b).map(|composer| composer.script);
    let feature = match (config.keep_composer, &found) {
        // What the base system brought may be there for the build only.
        (true, Ok(script)) if script == Path::new("/usr/bin/composer") => Feature::ComposerToKeep,
        (_, Ok(_)) => return Ok(()),
        (true, Err(_)) => Feature::ComposerToKeep,
        (false, Err(_)) => Feature::Composer,
    };
    match (b.state.distribution.is_some(), found) {
        (true, _) => b.with_distribution(|d, b| d.ensure_feature(b, feature)),
        (false, found) => found.map(drop),
    }
}

fn find(b: &Builder) -> Result<Composer, Failure> {
    let path = b.environ.get("PATH").cloned().unwrap_or_default();
    let script = guest::find_program(&b.root, Path::new("composer"), &path).map_err(|e| {
        e.with_hint(
            "if the base system has no composer package, use !Download to put composer.phar at \
             /usr/local/bin/composer",
        )
    })?;
    Ok(Composer {
        php: config(b)?.runtime_exe.unwrap_or_else(|| PHP.into()),
        script,
    })
}

/// Variables of composer, for the steps that follow as well.
fn set_environment(b: &mut Builder, config: &ComposerConfig) {
    let vendor = config
        .vendor_dir
        .clone()
        .unwrap_or_else(|| Path::new(HOME).join("vendor"));
    for (name, value) in [
        ("COMPOSER_HOME", HOME),
        ("COMPOSER_VENDOR_DIR", vendor.to_string_lossy().as_ref()),
        ("COMPOSER_BIN_DIR", BIN),
        ("COMPOSER_CACHE_DIR", CACHE),
        ("COMPOSER_ALLOW_SUPERUSER", "1"),
    ] {
        b.environ.insert(name.to_string(), value.to_string());
    }
}

/// Programs say `#!/usr/bin/env php`, or `/usr/bin/php`: a link if it has another name.
fn link_runtime(b: &mut Builder, config: &ComposerConfig) -> Result<(), Failure> {
    if b.root.lstat(PHP).is_ok() {
        return Ok(());
    }
    match config.runtime_exe.clone().or_else(|| newest_runtime(b)) {
        Some(exe) if exe != PHP => b.root.symlink(exe, PHP).at("create symlink", PHP),
        _ => Ok(()),
    }
}

/// `/usr/bin/php84` of Alpine.
fn newest_runtime(b: &Builder) -> Option<String> {
    let entries = b.root.read_dir("/usr/bin").ok()?;
    let number = |name: &str| name.strip_prefix("php")?.parse::<u32>().ok();
    let names = entries.iter().filter_map(|e| e.name.to_str());
    let newest = names.max_by_key(|name| number(name))?;
    number(newest).map(|number| format!("/usr/bin/php{number}"))
}

/// `include_path` for every version and kind of php.
fn write_settings(b: &mut Builder, config: &ComposerConfig) -> Result<(), Failure> {
    let path = config
        .include_path
        .as_deref()
        .unwrap_or(".:/usr/local/lib/composer");
    if path.contains(['\n', '"']) {
        return Err(Failure::new(format!(
            "include-path {path:?} must not contain a newline or a double quote"
        )));
    }
    for dir in settings_directories(b) {
        let file = dir.join("vagga.ini");
        b.root
            .create(&file, 0o644)
            .and_then(|mut f| writeln!(f, "include_path=\"{path}\""))
            .at("write", &file)?;
    }
    Ok(())
}

/// `/etc/php/8.4/cli/conf.d`, `/etc/php84/conf.d`…
fn settings_directories(b: &Builder) -> Vec<PathBuf> {
    let below = |dir: &Path| -> Vec<PathBuf> {
        let entries = b.root.read_dir(dir).unwrap_or_default();
        let dirs = entries.into_iter().filter(|e| e.kind == Kind::Dir);
        dirs.map(|e| dir.join(e.name)).collect()
    };
    let [debian, alpine] = CONFIGURATIONS.map(Path::new);
    let versions = below(debian);
    let kinds = versions.iter().flat_map(|dir| below(dir));
    let named = below(alpine).into_iter().filter(|dir| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("php")
    });
    kinds
        .chain(named)
        .map(|dir| dir.join("conf.d"))
        .filter(|dir| b.root.exists(dir))
        .collect()
}
