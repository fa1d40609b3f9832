//! Installs Yarn 1 from the npm registry.

use std::path::{Path, PathBuf};

use super::npm::Npm;
use super::npm_config::NpmConfig;
use super::stage::Stage;
use crate::vagga::build::step::{Builder, Failure, IoContext};

/// Default path of the Yarn executable.
pub const EXE: &str = "/usr/bin/yarn";

/// Yarn's installation directory. `DEFAULT_YARN_EXE` is a symlink into it.
const HOME: &str = "/usr/share/yarn";

/// Path of Yarn's cache in the container.
pub const CACHE: &str = "/tmp/yarn-cache";

/// The last Yarn 1 release. Its package is verified against `DEFAULT_INTEGRITY`, regardless of the registry.
const DEFAULT_VERSION: &str = "1.22.22";
const DEFAULT_INTEGRITY: &str =
    "sha512-prL3kGtyG7o9Z9Sv8IPfBNrWTDmXB4Qbes8A9rEzt6wkJV8mUvoirjU0Mp3GGAU06Y0XQyA3/2/RQFVuK7MTfg==";

/// Installs this version of Yarn, unless it is already installed or the container has a Yarn that vagga did
/// not install.
pub fn install(b: &mut Builder, npm: &Npm, version: &str) -> Result<(), Failure> {
    match installed(b) {
        Some(found) if found == version => return Ok(()),
        None if b.root.exists(EXE) => return Ok(()),
        _ => {}
    }
    let stage = Stage::new(b)?;
    let result = fetch(b, npm, &stage, version).and_then(|()| place(b, &stage.modules().join("yarn")));
    stage.remove(b, result)
}

/// Returns the Yarn version to install, or `None` if the project provides its own Yarn.
pub fn version_to_install(config: &NpmConfig) -> Result<Option<String>, Failure> {
    match config.yarn_exe == EXE || config.yarn_exe == "yarn" {
        true if config.install_yarn => version(config.yarn_version.as_deref()).map(Some),
        _ => Ok(None),
    }
}

/// Validates the requested Yarn version, or picks the default, and returns it without a leading `v`.
fn version(asked: Option<&str>) -> Result<String, Failure> {
    let text = asked.unwrap_or(DEFAULT_VERSION);
    let plain = text.strip_prefix('v').unwrap_or(text);
    let numbers = plain.split('.').all(|part| part.parse::<u32>().is_ok());
    match numbers && (plain.starts_with("1.") || plain.starts_with("0.")) {
        true => Ok(plain.to_string()),
        false => Err(
            Failure::new(format!("yarn-version {text:?} is not a Yarn 1 release")).with_hint(
                "use a version such as 1.22.22; Yarn 2 and later store packages in the project, so run \
                 them from a vagga command instead",
            ),
        ),
    }
}

/// Returns the Yarn version that an earlier step installed.
fn installed(b: &Builder) -> Option<String> {
    let file = b.root.open_read(Path::new(HOME).join("package.json")).ok()?;
    let package: serde_json::Value = serde_json::from_reader(file).ok()?;
    package.get("version")?.as_str().map(String::from)
}

fn fetch(b: &mut Builder, npm: &Npm, stage: &Stage, version: &str) -> Result<(), Failure> {
    let wanted = serde_json::json!({"private": true, "dependencies": {"yarn": version}});
    stage.write(b, "package.json", wanted.to_string().as_bytes())?;
    let verb = match version == DEFAULT_VERSION {
        true => {
            let yarn = serde_json::json!({"version": version, "integrity": DEFAULT_INTEGRITY});
            let lock = serde_json::json!({
                "lockfileVersion": 3,
                "packages": {"": wanted, "node_modules/yarn": yarn},
            });
            stage.write(b, "package-lock.json", lock.to_string().as_bytes())?;
            "ci"
        }
        false => "install",
    };
    b.run(&stage.command(npm, &[verb, "--ignore-scripts"]))
}

fn place(b: &mut Builder, package: &Path) -> Result<(), Failure> {
    b.root
        .remove_all(HOME)
        .and_then(|()| b.root.rename(package, HOME))
        .at("install yarn in", HOME)?;
    let target: PathBuf = Path::new(HOME).join("bin/yarn.js");
    b.root
        .remove_all(EXE)
        .and_then(|()| b.root.symlink(&target, EXE))
        .at("create symlink", EXE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_yarn() {
        assert_eq!(version(None).unwrap(), DEFAULT_VERSION);
        assert_eq!(version(Some("v1.3.2")).unwrap(), "1.3.2");
        assert!(version(Some("4.1.0"))
            .unwrap_err()
            .message
            .contains("not a Yarn 1 release"));
        assert!(version(Some("1.x; rm")).is_err());
    }
}
