//! Sets up and runs pip for the Python build steps.
//!
//! pip is installed from the distribution as a build dependency, so it is removed at the end of the build.
//! With a custom interpreter (`python-exe`), the steps use that interpreter's pip or the wheel bundled with
//! its `ensurepip` module.

use std::fs;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::host;
use super::missing;
use super::pip_config::PipConfig;
use super::requirements::Requirements;
use crate::sys::path::Root;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::distro::Feature;
use crate::vagga::build::step::{settings, Builder, Failure, IoContext};

/// The major version of Python.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Family {
    Python2,
    Python3,
}

impl Family {
    fn interpreter(self) -> &'static str {
        match self {
            Family::Python2 => "python2",
            Family::Python3 => "python3",
        }
    }

    fn freeze_file(self) -> &'static str {
        match self {
            Family::Python2 => "pip2-freeze.txt",
            Family::Python3 => "pip3-freeze.txt",
        }
    }
}

/// The pip installation that this build uses for one Python interpreter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pip {
    family: Family,
    pub(super) interpreter: String,
    /// Path of a pip wheel to run pip from, if pip is not installed.
    wheel: Option<String>,
}

/// Path of pip's cache directory in the container.
const CACHE: &str = "/tmp/pip-cache";

/// Installs `packages`. If the list is empty, installs only the interpreter and pip.
pub fn install(b: &mut Builder, family: Family, packages: &[String]) -> Result<(), Failure> {
    if packages.is_empty() {
        return prepare(b, family, packages).map(drop);
    }
    install_all(b, family, packages, packages)
}

/// Installs the packages listed in a requirements file.
pub fn install_requirements(b: &mut Builder, family: Family, file: &Path) -> Result<(), Failure> {
    let project = Root::open(&b.project.root).at("open project", &b.project.root)?;
    let all = Requirements::read(&project, file).map_err(Failure::new)?;
    for file in &all.ignored {
        b.progress.warn(file);
    }
    let what = ["--requirement".to_string(), file.display().to_string()];
    install_all(b, family, &what, &all.lines)
}

/// Runs `pip install` with `install_args`. `requirements` lists the same packages, one per line.
///
/// Most packages are available as wheels, so the first attempt runs without a compiler. If pip must build a
/// package, this function undoes that attempt, installs a compiler and starts over.
fn install_all(
    b: &mut Builder,
    family: Family,
    what: &[String],
    requirements: &[String],
) -> Result<(), Failure> {
    let pip = prepare(b, family, requirements)?;
    if b.state.features.values().all(|there| *there) {
        return try_all(b, &pip, what, requirements, true).map(drop);
    }
    if try_all(b, &pip, what, requirements, false)? {
        return Ok(());
    }
    b.undo()?;
    b.provide_announced()?;
    mount_caches(b, &config(b)?)?;
    try_all(b, &pip, what, requirements, true).map(drop)
}

/// Makes one installation attempt. Returns false if a package must be built from source but `may_build` is
/// false.
fn try_all(
    b: &mut Builder,
    pip: &Pip,
    what: &[String],
    requirements: &[String],
    may_build: bool,
) -> Result<bool, Failure> {
    let config = config(b)?;
    if !run(b, pip, &options(&config), what, may_build)? {
        return Ok(false);
    }
    match config.dependencies {
        None if pip.family == Family::Python3 => missing::add(b, pip, requirements, may_build),
        _ => Ok(true),
    }
}

/// Writes the output of `pip freeze` to the image directory for every interpreter that was used. Must be
/// called before the build dependencies, including pip, are removed.
pub fn finish(b: &mut Builder) -> Result<(), Failure> {
    for pip in b.state.pips.clone() {
        let mut words = vec![pip.interpreter.clone()];
        words.extend(["-m", "pip", "freeze"].map(String::from));
        let mut command = GuestCommand::new(words);
        command.environ.extend(environ(b, &pip));
        match b.output_of(&command) {
            Ok(text) => {
                let path: PathBuf = b.image_dir.join(pip.family.freeze_file());
                fs::write(&path, text).at("write", &path)?;
            }
            Err(e) => b.progress.warn(&format!(
                "cannot list Python packages: {e}; only the package list saved with the image is \
                 affected, and the build continues"
            )),
        }
        let dependencies = config(b)?.dependencies;
        if dependencies != Some(true) {
            missing::report(b, &pip, dependencies);
        }
    }
    Ok(())
}

/// Ensures that the interpreter, pip and pip's caches are available in the container.
fn prepare(b: &mut Builder, family: Family, requirements: &[String]) -> Result<Pip, Failure> {
    let config = config(b)?;
    b.provide(needed(&config, family))?;
    for (scheme, feature) in [("git+", Feature::Git), ("hg+", Feature::Mercurial)] {
        // Matches `git+https://…`, `-e git+…` and `name@git+…`.
        if requirements.iter().any(|r| r.contains(scheme)) {
            b.provide(&[feature])?;
        }
    }
    match compiler(&config, family) {
        // No compiler is installed for this step, so pip uses the tools that the container already has.
        [] => b.provide_announced()?,
        compiler => b.announce(compiler)?,
    }
    b.allow_undo();
    mount_caches(b, &config)?;
    let interpreter = config
        .python_exe
        .clone()
        .unwrap_or_else(|| family.interpreter().to_string());
    let known = b
        .state
        .pips
        .iter()
        .find(|p| p.family == family && p.interpreter == interpreter)
        .cloned();
    match known {
        Some(pip) => Ok(pip),
        None => find_pip(b, family, interpreter),
    }
}

/// Returns the distribution features that pip always needs.
fn needed(config: &PipConfig, family: Family) -> &'static [Feature] {
    match (config.install_python, &config.python_exe, family) {
        (false, ..) | (_, Some(_), _) => &[],
        // Few wheels are still available for Python 2, so the development files are always needed.
        (.., Family::Python2) => &[Feature::Python2, Feature::Python2Dev],
        (.., Family::Python3) => &[Feature::Python3, Feature::Pip3],
    }
}

/// Returns the additional distribution features that pip needs to build packages from source.
fn compiler(config: &PipConfig, family: Family) -> &'static [Feature] {
    match (config.install_python, &config.python_exe, family) {
        (false, ..) | (_, None, Family::Python2) => &[],
        (_, Some(_), _) => &[Feature::BuildTools],
        (_, None, Family::Python3) => &[Feature::BuildTools, Feature::Python3Dev],
    }
}

/// Returns the active `!PipConfig` settings.
fn config(b: &Builder) -> Result<PipConfig, Failure> {
    settings(&b.state.pip)
}

/// Mounts pip's caches. All builds share the download cache. The wheel cache is separate for each base
/// system.
fn mount_caches(b: &mut Builder, config: &PipConfig) -> Result<(), Failure> {
    for name in ["http", "http-v2"] {
        let at = format!("{CACHE}/{name}");
        b.mount_cache(Path::new(&at), Path::new(&format!("pip-cache-{name}")))?;
    }
    if config.cache_wheels {
        let system = b
            .with_distribution(|d, _| Ok(d.name()))
            .unwrap_or_else(|_| "other".into());
        let system: String = system
            .to_lowercase()
            .chars()
            .map(|c| if c.is_alphanumeric() || c == '.' { c } else { '-' })
            .collect();
        let arch = crate::vagga::build::debian::mirror::native_arch();
        let at = format!("{CACHE}/wheels");
        b.mount_cache(
            Path::new(&at),
            Path::new(&format!("pip-cache-wheels-{arch}-{system}")),
        )?;
    }
    Ok(())
}

/// Python script that prints the path of the pip wheel bundled with `ensurepip`, if there is one.
const BUNDLED: &str = "import ensurepip, glob, os, sysconfig\n\
    dirs = [os.path.join(os.path.dirname(ensurepip.__file__), '_bundled'), \
    sysconfig.get_config_var('WHEEL_PKG_DIR') or '', '/usr/share/python-wheels']\n\
    print(next(w for d in dirs for w in sorted(glob.glob(os.path.join(d, 'pip-*.whl')))))\n";

fn find_pip(b: &mut Builder, family: Family, interpreter: String) -> Result<Pip, Failure> {
    let mut pip = Pip {
        family,
        interpreter,
        wheel: None,
    };
    let script = format!(
        "{} -m pip --version >/dev/null 2>&1 || echo missing",
        quote(&pip.interpreter)
    );
    let answer = b.output_of(&GuestCommand::new(["/bin/sh", "-c", script.as_str()]))?;
    if !answer.is_empty() {
        let words = [pip.interpreter.as_str(), "-c", BUNDLED];
        let wheel = b.output_of(&GuestCommand::new(words)).map_err(|e| {
            Failure::new(format!(
                "pip is not available for {}, and the search for a bundled copy failed: {e}",
                pip.interpreter
            ))
            .with_hint(
                "install pip for the interpreter set in `python-exe`, for example with !Install or !Sh",
            )
        })?;
        pip.wheel = Some(String::from_utf8_lossy(&wheel).trim().to_string());
    }
    b.state.pips.push(pip.clone());
    Ok(pip)
}

fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// Python script that runs pip but exits as soon as pip tries to build a package, which it detects by pip
/// spawning another interpreter process.
///
/// No pip option has this effect: with `--only-binary`, pip falls back to older versions.
const ONLY_READY: &str = "import os, runpy, subprocess, sys\n\
    start = subprocess.Popen.__init__\n\
    def guarded(self, args, *more, **named):\n\
    \x20   if isinstance(args, (list, tuple)) and args[0] == sys.executable:\n\
    \x20       print('A package must be built from source, which requires a compiler.', file=sys.stderr, flush=True)\n\
    \x20       os._exit(87)\n\
    \x20   return start(self, args, *more, **named)\n\
    subprocess.Popen.__init__ = guarded\n\
    sys.argv[0] = 'pip'\n\
    runpy.run_module('pip', run_name='__main__', alter_sys=True)\n";

/// Exit code of `PIP_WITHOUT_BUILDS_SCRIPT` when a package must be built from source.
const HAS_TO_BUILD: u8 = 87;

/// Runs `pip install`. Returns false if a package must be built from source but `may_build` is false.
pub(super) fn run(
    b: &mut Builder,
    pip: &Pip,
    options: &[String],
    what: &[String],
    may_build: bool,
) -> Result<bool, Failure> {
    let mut words = vec![pip.interpreter.clone()];
    match may_build {
        true => words.extend(["-m", "pip"].map(String::from)),
        false => words.extend(["-c", ONLY_READY].map(String::from)),
    }
    words.extend(["install", "--ignore-installed"].map(String::from));
    words.extend_from_slice(options);
    words.extend_from_slice(what);
    let mut command = GuestCommand::new(words);
    command.environ.extend(environ(b, pip));
    match may_build {
        true => b.run(&command).map(|()| true),
        false => b.run_unless(&command, HAS_TO_BUILD),
    }
}

/// Returns pip's command-line options for the active `!PipConfig` settings.
pub(super) fn options_of(b: &Builder) -> Result<Vec<String>, Failure> {
    config(b).map(|config| options(&config))
}

/// Converts `!PipConfig` settings to pip's command-line options.
fn options(config: &PipConfig) -> Vec<String> {
    let mut all = Vec::new();
    if config.dependencies != Some(true) {
        all.push("--no-deps".to_string());
    }
    if config.allow_pre_releases {
        all.push("--pre".to_string());
    }
    for (nth, url) in config.index_urls.iter().enumerate() {
        let option = if nth == 0 {
            "--index-url"
        } else {
            "--extra-index-url"
        };
        all.push(format!("{option}={url}"));
    }
    all.extend(
        config
            .find_links
            .iter()
            .map(|link| format!("--find-links={link}")),
    );
    for host in &config.trusted_hosts {
        all.extend(["--trusted-host".to_string(), host.clone()]);
    }
    all
}

pub(super) fn environ(b: &Builder, pip: &Pip) -> Vec<(String, String)> {
    let fixed = [
        ("PIP_CACHE_DIR", CACHE),
        ("PIP_BREAK_SYSTEM_PACKAGES", "1"),
        ("PIP_DISABLE_PIP_VERSION_CHECK", "1"),
        ("PIP_ROOT_USER_ACTION", "ignore"),
        ("PIP_NO_INPUT", "1"),
    ];
    let mut all: Vec<(String, String)> = fixed.map(|(k, v)| (k.to_string(), v.to_string())).into();
    all.extend(
        pip.wheel
            .iter()
            .map(|wheel| ("PYTHONPATH".to_string(), wheel.clone())),
    );
    let own_index = b.state.pip.as_ref().is_some_and(|c| !c.index_urls.is_empty());
    if !own_index {
        all.extend(host::index_environment());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_pip() {
        let config = PipConfig {
            find_links: vec!["http://l".into()],
            index_urls: vec!["http://a".into(), "http://b".into()],
            trusted_hosts: vec!["a".into()],
            dependencies: None,
            cache_wheels: true,
            install_python: true,
            allow_pre_releases: true,
            python_exe: None,
            get_pip_args: Vec::new(),
        };
        assert_eq!(
            options(&config).join(" "),
            "--no-deps --pre --index-url=http://a --extra-index-url=http://b --find-links=http://l --trusted-host a"
        );
        assert!(options(&PipConfig {
            dependencies: Some(true),
            ..config
        })
        .iter()
        .all(|o| o != "--no-deps"));
    }
}
