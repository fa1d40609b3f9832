//! The `!NpmDependencies` build step, which installs the dependencies in `package.json`.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::npm::{DetectedNpmTool, install, prepare, read_json};
use super::staging::NpmStagingDir;
use super::{lock, manifest, modules};
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs the dependencies in `package.json`. If a lock file is next to it, the locked versions are
    /// installed.
    #[scalar(file)]
    pub struct NpmDependenciesStep {
        /// Path of `package.json`, relative to the project.
        file: PathBuf = "package.json",
        /// Installs `dependencies`.
        package: bool = true,
        /// Installs `devDependencies`.
        dev: bool = true,
        /// Installs `peerDependencies`.
        peer: bool,
        /// Installs `bundledDependencies`.
        bundled: bool = true,
        /// Installs `optionalDependencies`.
        optional: bool,
    }
}

impl BuildStep for NpmDependenciesStep {
    /// Adds the dependencies in `package.json` to the container's version hash, followed by the lock file if
    /// one exists. The original vagga implementation did not support lock files.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let package = e.read_json(&self.file)?;
        for (_, group) in self.groups().iter().filter(|(enabled, _)| *enabled) {
            for (name, spec) in manifest::entries(&package, group).map_err(VersionHashError::failed)? {
                e.field(&name, spec);
            }
        }
        for path in lock_files(&self.file) {
            if let Some(lock) = e.read_optional(&path)? {
                e.field("lock", lock);
                break;
            }
        }
        Ok(())
    }

    /// Installs the locked versions if there is a lock file next to `package.json`, and otherwise the latest
    /// matching versions.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let package = read_json(&b.project.resolve_path(&self.file)?)?;
        let specs = manifest::specs(&package, &self.groups())?;
        let mut locks = lock_files(&self.file)
            .into_iter()
            .filter_map(|name| b.project.resolve_path(&name).ok());
        match locks.next() {
            Some(path) => self.install_locked(b, &specs, package, &path)?,
            None => install(b, &specs)?,
        }
        modules::make_importable(b)
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        super::npm::replay(b)
    }

    fn title(&self) -> String {
        self.file.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.file.clone()]
    }

    fn runs_programs(&self) -> bool {
        true
    }
}

impl NpmDependenciesStep {
    /// Returns the dependency sections of `package.json`, such as `devDependencies`, in the order in which
    /// they are hashed. Each section name is paired with a flag that is true if this step installs the
    /// section.
    pub fn groups(&self) -> [(bool, &'static str); 6] {
        [
            (self.package, "dependencies"),
            (self.dev, "devDependencies"),
            (self.peer, "peerDependencies"),
            (self.bundled, "bundledDependencies"),
            (self.bundled, "bundleDependencies"),
            (self.optional, "optionalDependencies"),
        ]
    }

    fn install_locked(
        &self,
        b: &mut ImageBuilder,
        specs: &[String],
        package: Value,
        path: &Path,
    ) -> Result<(), VaggaError> {
        let locked = read_json(path)?;
        if lock::has_local_packages(&locked) {
            b.progress.warn(&format!(
                "ignoring the lock file {} because it refers to local packages in the project; versions are \
                 resolved from package.json and may differ from the locked ones",
                path.display()
            ));
            return install(b, specs);
        }
        let npm = prepare(b, specs)?;
        self.install_with_npm_ci(b, &npm, package, locked)
    }

    /// Runs `npm ci` in a staging directory and then moves the packages to npm's global package directory.
    /// npm does not support lock files for global installs.
    fn install_with_npm_ci(
        &self,
        b: &mut ImageBuilder,
        npm: &DetectedNpmTool,
        package: Value,
        lock: Value,
    ) -> Result<(), VaggaError> {
        let stage = NpmStagingDir::new(b)?;
        let (package, lock) = manifest::select_groups(package, lock, &self.groups());
        let arguments: &[&str] = if self.dev { &["ci"] } else { &["ci", "--omit=dev"] };
        let npmrc = b.project.read(&self.file.with_file_name(".npmrc"));
        let result = stage
            .write(b, "package.json", package.to_string().as_bytes())
            .and_then(|()| stage.write(b, "package-lock.json", lock.to_string().as_bytes()))
            .and_then(|()| match npmrc {
                Ok(text) => stage.write(b, ".npmrc", &text),
                Err(_) => Ok(()),
            })
            .and_then(|()| b.run(&stage.command(npm, arguments)))
            .map_err(|e| {
                e.or_hint(
                    "see npm's output above; if the lock file does not match package.json, update it with \
                     `npm install`",
                )
            })
            .and_then(|()| modules::move_to_global_dir(b, &stage.modules_dir(), &npm.prefix));
        stage.remove(b, result)
    }
}

/// Returns the possible lock files of a `package.json`, relative to the project. The first one that exists is
/// used.
fn lock_files(package: &Path) -> [PathBuf; 2] {
    ["npm-shrinkwrap.json", "package-lock.json"].map(|name| package.with_file_name(name))
}
