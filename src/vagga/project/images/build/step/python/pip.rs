//! Sets up and runs pip for the Python build steps.
//!
//! pip is installed from the distribution as a build dependency, so it is removed at the end of the build.
//! With a custom interpreter (`python-exe`), the steps use that interpreter's pip or the wheel bundled with
//! its `ensurepip` module.

use std::path::Path;

use common::escape::shell_quote;
use serde_derive::{Deserialize, Serialize};
use sys::path::ConfinedRootDir;

use super::pip_config::PipConfigStep;
use super::requirements::PipRequirementsFile;
use super::{host_config, missing_dependencies};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::distro::RequiredDistroTool;
use crate::images::build::step::{ImageBuilder, IoErrorContextExt, VaggaError, settings};

/// The major version of Python.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PythonMajorVersion {
    Python2,
    Python3,
}

impl PythonMajorVersion {
    fn interpreter(self) -> &'static str {
        match self {
            PythonMajorVersion::Python2 => "python2",
            PythonMajorVersion::Python3 => "python3",
        }
    }

    fn freeze_file(self) -> &'static str {
        match self {
            PythonMajorVersion::Python2 => "pip2-freeze.txt",
            PythonMajorVersion::Python3 => "pip3-freeze.txt",
        }
    }
}

/// The pip installation that this build uses for one Python interpreter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetectedPipTool {
    family: PythonMajorVersion,
    pub(super) interpreter: String,
    /// Path of a pip wheel to run pip from, if pip is not installed.
    wheel: Option<String>,
}

/// Path of pip's cache directory in the container.
const CACHE_DIR: &str = "/tmp/pip-cache";

/// Installs `packages`. If the list is empty, installs only the interpreter and pip.
pub fn install(
    b: &mut ImageBuilder,
    family: PythonMajorVersion,
    packages: &[String],
) -> Result<(), VaggaError> {
    if packages.is_empty() {
        return prepare(b, family, packages).map(drop);
    }
    install_all(b, family, packages, packages)
}

/// Installs the packages listed in a requirements file.
pub fn install_requirements(
    b: &mut ImageBuilder,
    family: PythonMajorVersion,
    file: &Path,
) -> Result<(), VaggaError> {
    let project = ConfinedRootDir::open(&b.project.root).with_path("open project", &b.project.root)?;
    let requirements = PipRequirementsFile::read(&project, file).map_err(VaggaError::new)?;
    for file in &requirements.warnings {
        b.progress.warn(file);
    }
    let install_args = ["--requirement".to_string(), file.display().to_string()];
    install_all(b, family, &install_args, &requirements.lines)
}

/// Runs `pip install` with `install_args`. `requirements` describes the same packages as `install_args`, as
/// lines of a requirements file.
///
/// Most packages are available as wheels, so the first attempt runs without a compiler. If pip must build a
/// package, this function undoes that attempt, installs a compiler and starts over.
fn install_all(
    b: &mut ImageBuilder,
    family: PythonMajorVersion,
    install_args: &[String],
    requirements: &[String],
) -> Result<(), VaggaError> {
    let pip = prepare(b, family, requirements)?;
    if b.state.features.values().all(|installed| *installed) {
        return try_install(b, &pip, install_args, requirements, true).map(drop);
    }
    if try_install(b, &pip, install_args, requirements, false)? {
        return Ok(());
    }
    b.undo()?;
    b.install_deferred_features()?;
    mount_caches(b, &config(b)?)?;
    try_install(b, &pip, install_args, requirements, true).map(drop)
}

/// Makes one attempt to install the packages with pip. Returns false if a package must be built from source
/// but `may_build` is false.
fn try_install(
    b: &mut ImageBuilder,
    pip: &DetectedPipTool,
    install_args: &[String],
    requirements: &[String],
    may_build: bool,
) -> Result<bool, VaggaError> {
    let config = config(b)?;
    if !run(b, pip, &options(&config), install_args, may_build)? {
        return Ok(false);
    }
    match config.dependencies {
        None if pip.family == PythonMajorVersion::Python3 => {
            missing_dependencies::install_missing(b, pip, requirements, may_build)
        }
        _ => Ok(true),
    }
}

/// Writes the output of `pip freeze` to the image directory for every interpreter that was used. Must be
/// called before the build dependencies, including pip, are removed.
pub fn finish(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    for pip in b.state.pips.clone() {
        let mut argv = vec![pip.interpreter.clone()];
        argv.extend(["-m", "pip", "freeze"].map(String::from));
        let mut command = InContainerBuildCommand::new(argv);
        command.environ.extend(environ(b, &pip));
        b.save_package_list(&command, "Python packages", pip.family.freeze_file())?;
        let dependencies = config(b)?.dependencies;
        missing_dependencies::check_requirements(b, &pip, dependencies)?;
    }
    Ok(())
}

/// Ensures that the interpreter, pip and pip's caches are available in the container.
fn prepare(
    b: &mut ImageBuilder,
    family: PythonMajorVersion,
    requirements: &[String],
) -> Result<DetectedPipTool, VaggaError> {
    let config = config(b)?;
    b.install_features(required_features(&config, family))?;
    for (scheme, feature) in [
        ("git+", RequiredDistroTool::Git),
        ("hg+", RequiredDistroTool::Mercurial),
    ] {
        // `contains` matches all forms of a version control requirement: `git+https://…`, `-e git+…` and
        // `name@git+…`.
        if requirements.iter().any(|r| r.contains(scheme)) {
            b.install_features(&[feature])?;
        }
    }
    match source_build_features(&config, family) {
        // This step needs no compiler of its own. Install the build tools that earlier steps postponed,
        // because pip uses whichever tools the container has.
        [] => b.install_deferred_features()?,
        compiler => b.defer_features(compiler)?,
    }
    b.set_checkpoint();
    mount_caches(b, &config)?;
    let interpreter = config
        .python_exe
        .clone()
        .unwrap_or_else(|| family.interpreter().to_string());
    let existing = b
        .state
        .pips
        .iter()
        .find(|p| p.family == family && p.interpreter == interpreter)
        .cloned();
    match existing {
        Some(pip) => Ok(pip),
        None => find_pip(b, family, interpreter),
    }
}

/// Returns the distribution packages, grouped as `RequiredDistroTool` values, that pip always needs.
fn required_features(config: &PipConfigStep, family: PythonMajorVersion) -> &'static [RequiredDistroTool] {
    match (config.install_python, &config.python_exe, family) {
        (false, ..) | (_, Some(_), _) => &[],
        // Few prebuilt wheels are still available for Python 2, so the Python 2 headers are always needed to
        // build packages from source.
        (.., PythonMajorVersion::Python2) => &[RequiredDistroTool::Python2, RequiredDistroTool::Python2Dev],
        (.., PythonMajorVersion::Python3) => &[RequiredDistroTool::Python3, RequiredDistroTool::Pip3],
    }
}

/// Returns the additional distribution packages, such as a compiler, that pip needs to build Python packages
/// from source.
fn source_build_features(
    config: &PipConfigStep,
    family: PythonMajorVersion,
) -> &'static [RequiredDistroTool] {
    match (config.install_python, &config.python_exe, family) {
        (false, ..) | (_, None, PythonMajorVersion::Python2) => &[],
        (_, Some(_), _) => &[RequiredDistroTool::BuildTools],
        (_, None, PythonMajorVersion::Python3) => {
            &[RequiredDistroTool::BuildTools, RequiredDistroTool::Python3Dev]
        }
    }
}

/// Returns the active `!PipConfig` settings.
fn config(b: &ImageBuilder) -> Result<PipConfigStep, VaggaError> {
    settings(&b.state.pip)
}

/// Mounts pip's caches. All builds share the download cache. Each Linux distribution release has a separate
/// cache of built wheels.
fn mount_caches(b: &mut ImageBuilder, config: &PipConfigStep) -> Result<(), VaggaError> {
    for name in ["http", "http-v2"] {
        let mount_point = format!("{CACHE_DIR}/{name}");
        b.mount_cache(Path::new(&mount_point), Path::new(&format!("pip-cache-{name}")))?;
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
        let arch = crate::images::build::debian::mirror::target_arch();
        let mount_point = format!("{CACHE_DIR}/wheels");
        b.mount_cache(
            Path::new(&mount_point),
            Path::new(&format!("pip-cache-wheels-{arch}-{system}")),
        )?;
    }
    Ok(())
}

/// Python script that prints the path of the pip wheel bundled with `ensurepip`, if there is one.
const FIND_BUNDLED_PIP_SCRIPT: &str = "import ensurepip, glob, os, sysconfig\n\
    dirs = [os.path.join(os.path.dirname(ensurepip.__file__), '_bundled'), \
    sysconfig.get_config_var('WHEEL_PKG_DIR') or '', '/usr/share/python-wheels']\n\
    print(next(w for d in dirs for w in sorted(glob.glob(os.path.join(d, 'pip-*.whl')))))\n";

fn find_pip(
    b: &mut ImageBuilder,
    family: PythonMajorVersion,
    interpreter: String,
) -> Result<DetectedPipTool, VaggaError> {
    let mut pip = DetectedPipTool {
        family,
        interpreter,
        wheel: None,
    };
    let script = format!(
        "{} -m pip --version >/dev/null 2>&1 || echo missing",
        shell_quote(&pip.interpreter)
    );
    let probe_output = b.capture_output(&InContainerBuildCommand::new(["/bin/sh", "-c", script.as_str()]))?;
    if !probe_output.is_empty() {
        let argv = [pip.interpreter.as_str(), "-c", FIND_BUNDLED_PIP_SCRIPT];
        let mut search = InContainerBuildCommand::new(argv);
        search.displayed_argv = Some(vec![pip.interpreter.as_str().into()]);
        let wheel = b.capture_output(&search).map_err(|e| {
            VaggaError::new(format!(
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

/// Python script that runs pip but exits as soon as pip tries to build a package from source. The script
/// assumes that such a build starts when pip spawns another Python process.
///
/// No pip option has this effect. With `--only-binary`, pip would install an older version of the package
/// instead of failing.
const PIP_WITHOUT_BUILDS_SCRIPT: &str = "import os, runpy, subprocess, sys\n\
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
const BUILD_REQUIRED_EXIT_CODE: u8 = 87;

/// Runs `pip install`. Returns false if a package must be built from source but `may_build` is false.
pub(super) fn run(
    b: &mut ImageBuilder,
    pip: &DetectedPipTool,
    options: &[String],
    install_args: &[String],
    may_build: bool,
) -> Result<bool, VaggaError> {
    let install_command = |flag: &str, program: &str| {
        let start = [
            pip.interpreter.as_str(),
            flag,
            program,
            "install",
            "--ignore-installed",
        ];
        let arguments = options.iter().chain(install_args).map(String::as_str);
        InContainerBuildCommand::new(start.into_iter().chain(arguments))
    };
    let mut command = install_command("-m", "pip");
    if !may_build {
        command = InContainerBuildCommand {
            displayed_argv: Some(command.argv),
            ..install_command("-c", PIP_WITHOUT_BUILDS_SCRIPT)
        };
    }
    command.environ.extend(environ(b, pip));
    if may_build {
        b.run(&command).map(|()| true)
    } else {
        b.run_allowing_exit_code(&command, BUILD_REQUIRED_EXIT_CODE)
    }
}

/// Returns pip's command-line options for the active `!PipConfig` settings.
pub(super) fn active_options(b: &ImageBuilder) -> Result<Vec<String>, VaggaError> {
    config(b).map(|config| options(&config))
}

/// Converts `!PipConfig` settings to pip's command-line options.
fn options(config: &PipConfigStep) -> Vec<String> {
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

pub(super) fn environ(b: &ImageBuilder, pip: &DetectedPipTool) -> Vec<(String, String)> {
    let fixed = [
        ("PIP_CACHE_DIR", CACHE_DIR),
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
    let has_custom_index = b.state.pip.as_ref().is_some_and(|c| !c.index_urls.is_empty());
    if !has_custom_index {
        all.extend(host_config::index_environment());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_config_to_pip_options() {
        let config = PipConfigStep {
            find_links: vec!["http://l".into()],
            index_urls: vec!["http://a".into(), "http://b".into()],
            trusted_hosts: vec!["a".into()],
            dependencies: None,
            cache_wheels: true,
            install_python: true,
            allow_pre_releases: true,
            python_exe: None,
        };
        assert_eq!(
            options(&config).join(" "),
            "--no-deps --pre --index-url=http://a --extra-index-url=http://b --find-links=http://l --trusted-host a"
        );
        assert!(
            options(&PipConfigStep {
                dependencies: Some(true),
                ..config
            })
            .iter()
            .all(|o| o != "--no-deps")
        );
    }
}
