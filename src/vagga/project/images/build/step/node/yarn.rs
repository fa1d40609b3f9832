//! Installs Yarn 1 from the npm registry.

use std::path::{Path, PathBuf};

use super::npm::DetectedNpmTool;
use super::npm_config::NpmConfigStep;
use super::staging::NpmStagingDir;
use crate::images::build::step::{ImageBuilder, IoErrorContextExt, VaggaError};

/// Default path of the Yarn executable.
pub const DEFAULT_YARN_EXE: &str = "/usr/bin/yarn";

/// Yarn's installation directory. `DEFAULT_YARN_EXE` is a symlink into it.
const INSTALL_DIR: &str = "/usr/share/yarn";

/// Path of Yarn's cache in the container.
pub const CACHE_DIR: &str = "/tmp/yarn-cache";

/// The default Yarn version, which is the last Yarn 1 release. The downloaded package is verified against the
/// checksum `DEFAULT_INTEGRITY`, whichever npm registry it comes from.
const DEFAULT_VERSION: &str = "1.22.22";
const DEFAULT_INTEGRITY: &str =
    "sha512-prL3kGtyG7o9Z9Sv8IPfBNrWTDmXB4Qbes8A9rEzt6wkJV8mUvoirjU0Mp3GGAU06Y0XQyA3/2/RQFVuK7MTfg==";

/// Installs Yarn `version`. Does nothing if that version is already installed, or if the container has a Yarn
/// that vagga did not install.
pub fn install(b: &mut ImageBuilder, npm: &DetectedNpmTool, version: &str) -> Result<(), VaggaError> {
    match installed_version(b) {
        Some(current) if current == version => return Ok(()),
        None if b.root.exists(DEFAULT_YARN_EXE) => return Ok(()),
        _ => {}
    }
    let stage = NpmStagingDir::new(b)?;
    let result =
        fetch(b, npm, &stage, version).and_then(|()| move_into_place(b, &stage.modules_dir().join("yarn")));
    stage.remove(b, result)
}

/// Returns the Yarn version to install, or `None` if the project provides its own Yarn.
pub fn version_to_install(config: &NpmConfigStep) -> Result<Option<String>, VaggaError> {
    match config.yarn_exe == DEFAULT_YARN_EXE || config.yarn_exe == "yarn" {
        true if config.install_yarn => resolve_version(config.yarn_version.as_deref()).map(Some),
        _ => Ok(None),
    }
}

/// Validates the requested Yarn version, or picks the default, and returns it without a leading `v`.
fn resolve_version(requested: Option<&str>) -> Result<String, VaggaError> {
    let text = requested.unwrap_or(DEFAULT_VERSION);
    let bare_version = text.strip_prefix('v').unwrap_or(text);
    let is_numeric = bare_version.split('.').all(|part| part.parse::<u32>().is_ok());
    if is_numeric && (bare_version.starts_with("1.") || bare_version.starts_with("0.")) {
        Ok(bare_version.to_string())
    } else {
        Err(
            VaggaError::new(format!("yarn-version {text:?} is not a Yarn 1 release")).with_hint(
                "set `yarn-version` to a 1.x version such as 1.22.22; build steps do not support Yarn 2 or \
                 later",
            ),
        )
    }
}

/// Returns the Yarn version that an earlier build step installed.
fn installed_version(b: &ImageBuilder) -> Option<String> {
    let file = b
        .root
        .open_read(Path::new(INSTALL_DIR).join("package.json"))
        .ok()?;
    let package: serde_json::Value = serde_json::from_reader(file).ok()?;
    package.get("version")?.as_str().map(String::from)
}

fn fetch(
    b: &mut ImageBuilder,
    npm: &DetectedNpmTool,
    stage: &NpmStagingDir,
    version: &str,
) -> Result<(), VaggaError> {
    let package_json = serde_json::json!({"private": true, "dependencies": {"yarn": version}});
    stage.write(b, "package.json", package_json.to_string().as_bytes())?;
    let subcommand = if version == DEFAULT_VERSION {
        let yarn = serde_json::json!({"version": version, "integrity": DEFAULT_INTEGRITY});
        let lock = serde_json::json!({
            "lockfileVersion": 3,
            "packages": {"": package_json, "node_modules/yarn": yarn},
        });
        stage.write(b, "package-lock.json", lock.to_string().as_bytes())?;
        "ci"
    } else {
        "install"
    };
    b.run(&stage.command(npm, &[subcommand, "--ignore-scripts"]))
}

fn move_into_place(b: &mut ImageBuilder, package: &Path) -> Result<(), VaggaError> {
    b.root
        .remove_all(INSTALL_DIR)
        .and_then(|()| b.root.rename(package, INSTALL_DIR))
        .with_path("install yarn in", INSTALL_DIR)?;
    let target: PathBuf = Path::new(INSTALL_DIR).join("bin/yarn.js");
    b.root
        .remove_all(DEFAULT_YARN_EXE)
        .and_then(|()| b.root.symlink(&target, DEFAULT_YARN_EXE))
        .with_path("create symlink", DEFAULT_YARN_EXE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_yarn_1_versions() {
        assert_eq!(resolve_version(None).unwrap(), DEFAULT_VERSION);
        assert_eq!(resolve_version(Some("v1.3.2")).unwrap(), "1.3.2");
        assert!(
            resolve_version(Some("4.1.0"))
                .unwrap_err()
                .message
                .contains("not a Yarn 1 release")
        );
        assert!(resolve_version(Some("1.x; rm")).is_err());
    }
}
