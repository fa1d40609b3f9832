//! Runs Alpine's package manager `apk` in the root filesystem of the image being built. The executable is the
//! statically linked one from the Alpine release being installed.
//!
//! `apk` uses neither the network nor its own cache. Its repositories are local directories under `/run` that
//! contain indexes and packages which vagga has already verified. `apk` checks their digests again while
//! unpacking. Builds therefore do not depend on how well a given `apk` version supports proxies, certificates
//! and signatures.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;

use sys::path::ConfinedRootDir;
use vagga_base::archive::{ArchiveEntryWriter, ArchiveUnpackOptions, unpack_tar};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::apk::ApkPackageFile;
use super::installed::{self, InstalledApkPackage};
use crate::images::build::builder::ImageBuilder;
use crate::images::build::command::InContainerBuildCommand;

/// Name of the Alpine package that contains `apk.static`.
pub const APK_TOOLS_PACKAGE: &str = "apk-tools-static";
/// Directory inside the build container that holds the `apk` executable and its local repositories. It is on
/// a tmpfs and is discarded after the build.
const APK_RUN_DIR: &str = "/run/vagga/apk";
/// Path inside the build container at which the cache of downloaded Alpine packages is mounted read-only.
pub const PACKAGE_CACHE_MOUNT: &str = "/run/vagga/apk/packages";
/// The default cache directory of `apk`. It is hidden while `apk` runs, so that files from other builds
/// cannot affect the result.
pub const APK_CACHE_DIR: &str = "/etc/apk/cache";

/// A statically linked `apk` that has been unpacked into the build's root filesystem.
#[derive(Debug)]
pub struct StaticApkTool {
    /// Command-line options passed to every `apk` invocation.
    options: Vec<&'static str>,
}

/// A package that `apk` would install, according to the output of `apk --simulate`.
#[derive(Debug, PartialEq, Eq)]
pub struct PlannedApkInstall {
    pub name: String,
    pub version: String,
}

impl StaticApkTool {
    /// Unpacks the `apk-tools-static` package file `apk` into the build's root filesystem, and mounts the
    /// package cache directory `packages` there.
    pub fn unpack(
        b: &mut ImageBuilder,
        apk: &ApkPackageFile,
        packages: &Path,
    ) -> Result<StaticApkTool, VaggaError> {
        let options = ArchiveUnpackOptions::default();
        let unpack_error = |e: String| {
            VaggaError::new(format!(
                "cannot unpack {APK_TOOLS_PACKAGE} (Alpine's package manager): {e}; if the disk is not \
                 full, choose another mirror with `alpine-mirror` in ~/.vagga.yaml"
            ))
        };
        let cache_mount = Path::new(PACKAGE_CACHE_MOUNT);
        b.root
            .mkdir_all(cache_mount, 0o755)
            .with_path("create directory", cache_mount)?;
        if !b.mounted.iter().any(|m| m.mount_point == cache_mount) {
            b.mount_dir(cache_mount, packages, true)?;
        }
        let writer = ArchiveEntryWriter::new(&b.root, &Path::new(APK_RUN_DIR).join("program"), &options)
            .map_err(|e| unpack_error(e.to_string()))?;
        let data = apk.data().map_err(|e| unpack_error(e.to_string()))?;
        unpack_tar(data, writer).map_err(|e| unpack_error(e.to_string()))?;
        let mut options = vec!["--no-progress", "--allow-untrusted", "--repositories-file"];
        options.push("/run/vagga/apk/repositories");
        // apk 3 writes a log file whose timestamps would make the image non-reproducible.
        if !apk.pkginfo_value("pkgver").starts_with("2.") {
            options.push("--no-logfile");
        }
        Ok(StaticApkTool { options })
    }

    fn command(&self, args: &[&str]) -> InContainerBuildCommand {
        let program = "/run/vagga/apk/program/sbin/apk.static";
        let mut command = InContainerBuildCommand::new([&[program], args, &self.options].concat());
        command.work_dir = "/".into();
        command.skip_sync = true;
        command
    }

    /// Simulates an `apk` command and returns the packages that it would install.
    ///
    /// Fails with the error message of `apk` if the simulation fails.
    pub fn plan(&self, b: &mut ImageBuilder, args: &[&str]) -> Result<Vec<PlannedApkInstall>, VaggaError> {
        if !b.root.exists(installed::DATABASE_PATH) {
            self.run_captured(b, &["add", "--initdb"])?;
        }
        let text = self.run_captured(b, &[args, &["--simulate"]].concat())?;
        Ok(text.lines().filter_map(parse_planned_install).collect())
    }

    fn run_captured(&self, b: &mut ImageBuilder, args: &[&str]) -> Result<String, VaggaError> {
        let mut command = self.command(args);
        command.capture_stderr = true;
        let (text, succeeded) = b.with_hidden_dir(Path::new(APK_CACHE_DIR), |b| {
            b.capture_output_and_status(&command)
        })?;
        let text = String::from_utf8_lossy(&text).into_owned();
        match extract_error(&text) {
            None if succeeded => Ok(text),
            None => Err(VaggaError::new(format!("apk failed: {}", text.trim()))),
            Some(reason) => Err(VaggaError::new(format!("apk: {reason}")).with_hint(
                "check the package name, and that its repository is enabled (for example with `!Repo \
                     community`)",
            )),
        }
    }

    /// Runs an `apk` command. Then checks that all `planned` packages are installed and that `apk` has marked
    /// no package as broken.
    pub fn run(
        &self,
        b: &mut ImageBuilder,
        args: &[&str],
        planned: &[PlannedApkInstall],
    ) -> Result<(), VaggaError> {
        let broken = |packages: &[InstalledApkPackage]| -> BTreeSet<String> {
            let broken = packages.iter().filter(|p| p.broken);
            broken.map(|p| format!("{}-{}", p.name, p.version)).collect()
        };
        let before = broken(&installed::packages(&b.root)?);
        let command = self.command(args);
        let result = b.with_hidden_dir(Path::new(APK_CACHE_DIR), |b| b.run(&command));
        // Check apk's database of installed packages, because `apk` in old Alpine releases exits with code 0
        // even if it fails.
        let after = installed::packages(&b.root)?;
        let is_missing =
            |p: &&PlannedApkInstall| !after.iter().any(|a| a.name == p.name && a.version == p.version);
        let missing = planned
            .iter()
            .find(is_missing)
            .map(|p| format!("{}-{}", p.name, p.version));
        match missing.or_else(|| broken(&after).difference(&before).next().cloned()) {
            Some(name) => Err(VaggaError::new(format!(
                "cannot install package {name}; see the apk output above"
            ))),
            None => result,
        }
    }
}

/// Returns the local directory from which `apk` reads a repository's packages for the architecture `arch`.
/// `index` identifies the repository by its position in `AlpinePackageManager::loaded_repositories`.
pub fn repository_dir(index: usize, arch: &str) -> String {
    format!("{APK_RUN_DIR}/{index}/{arch}")
}

/// Writes the file that lists the local repositories for `apk` to use during the build. Each item of
/// `repositories` holds a position in `AlpinePackageManager::loaded_repositories` and the repository's
/// optional `@tag`.
pub fn write_repository_list<'a>(
    root: &ConfinedRootDir,
    repositories: impl Iterator<Item = (usize, Option<&'a str>)>,
) -> Result<(), VaggaError> {
    let line = |(index, tag): (usize, Option<&str>)| match tag {
        Some(tag) => format!("@{tag} {APK_RUN_DIR}/{index}\n"),
        None => format!("{APK_RUN_DIR}/{index}\n"),
    };
    let text: String = repositories.map(line).collect();
    write(root, &format!("{APK_RUN_DIR}/repositories"), text.as_bytes())
}

/// Writes a file inside `root`, creating its parent directories.
pub fn write(root: &ConfinedRootDir, path: &str, bytes: &[u8]) -> Result<(), VaggaError> {
    let dir = Path::new(path).parent().unwrap_or(Path::new("/"));
    root.mkdir_all(dir, 0o755).with_path("create directory", dir)?;
    root.create(path, 0o644)
        .and_then(|mut f| f.write_all(bytes))
        .with_path("write", path)
}

/// Parses a line of `apk --simulate` output, such as `(2/7) Installing NAME[@TAG] (VERSION)`. If the package
/// is already installed, the version has the form `OLD -> NEW`.
fn parse_planned_install(line: &str) -> Option<PlannedApkInstall> {
    let (_, action) = line.trim_start().strip_prefix('(')?.split_once(") ")?;
    let (action, versions) = action.strip_suffix(')')?.split_once(" (")?;
    let (verb, name) = action.rsplit_once(' ')?;
    let installs = [
        "Installing",
        "Upgrading",
        "Downgrading",
        "Replacing",
        "Reinstalling",
    ];
    let version = versions.rsplit(" -> ").next()?;
    installs.contains(&verb).then(|| PlannedApkInstall {
        name: name.split('@').next().unwrap_or(name).to_string(),
        version: version.to_string(),
    })
}

/// Extracts the error message from the output of `apk` and joins it into a single line.
fn extract_error(text: &str) -> Option<String> {
    let (_, error) = text.split_once("ERROR: ")?;
    let lines: Vec<&str> = error.split_whitespace().collect();
    Some(lines.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_simulation_output() {
        let text = "(1/5) Installing musl (1.2.5-r0)\n( 2/5) Upgrading b@edge (1 -> 2-r1)\n(3/5) Purging c (1)\n\
                    (4/5) Updating pinning d@edge (1)\nOK: 7 MiB in 15 packages\n";
        let found: Vec<String> = text
            .lines()
            .filter_map(parse_planned_install)
            .map(|p| format!("{} {}", p.name, p.version))
            .collect();
        assert_eq!(found, ["musl 1.2.5-r0", "b 2-r1"]);
        assert_eq!(extract_error(text), None);
    }

    #[test]
    fn joins_error_message_into_one_line() {
        let text = "WARNING: x\nERROR: unable to select packages:\n  x (no such package):\n    required by: world[x]\n";
        assert_eq!(
            extract_error(text).unwrap(),
            "unable to select packages: x (no such package): required by: world[x]"
        );
    }
}
