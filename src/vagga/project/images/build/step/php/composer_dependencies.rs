//! The `!ComposerDependencies` build step, which installs the packages pinned in `composer.lock`.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::composer::prepare;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

const PACKAGE_KEYS: [&str; 6] = ["name", "version", "source", "dist", "extra", "autoload"];
const PROJECT_KEYS: [&str; 8] = [
    "require",
    "conflict",
    "replace",
    "provide",
    "autoload",
    "repositories",
    "minimum-stability",
    "prefer-stable",
];

keys! {
    /// Installs the package versions pinned in `composer.lock`.
    #[scalar(working_dir)]
    pub struct ComposerDependenciesStep {
        /// Directory that contains `composer.json`. Defaults to the project directory.
        working_dir: Option<String>,
        /// Also installs the `require-dev` packages.
        dev: bool = true,
        /// Preferred installation method: `source` or `dist`.
        prefer: Option<String>,
        /// Passes `--ignore-platform-reqs`.
        ignore_platform_reqs: bool,
        /// Passes `--no-autoloader`.
        no_autoloader: bool,
        /// Passes `--no-scripts`.
        no_scripts: bool,
        /// Passes `--no-plugins`.
        no_plugins: bool,
        /// Passes `--optimize-autoloader`.
        optimize_autoloader: bool,
        /// Passes `--classmap-authoritative`.
        classmap_authoritative: bool,
    }
}

impl BuildStep for ComposerDependenciesStep {
    /// Adds selected keys of `composer.lock` and `composer.json` to the container's version hash, as compact
    /// JSON with sorted keys. Missing keys are hashed as `null`.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let dir = Path::new(self.working_dir.as_deref().unwrap_or(""));
        if let Some(lock) = self.read_lock_file(e)? {
            let packages = lock.get("packages").and_then(Value::as_array);
            for package in packages.into_iter().flatten() {
                for key in PACKAGE_KEYS {
                    hash_json_key(e, key, package, key);
                }
                for key in ["require", "require-dev"] {
                    hash_json_key(e, key, package, key);
                }
            }
        }
        let project = e.read_json(&dir.join("composer.json"))?;
        for key in PROJECT_KEYS {
            hash_json_key(e, key, &project, key);
        }
        // The value of the JSON key `autoload-dev` is hashed under the wrong label, `require-dev`. The
        // original vagga implementation has this mistake, and fixing it would change every existing version
        // hash.
        hash_json_key(e, "require-dev", &project, "autoload-dev");
        self.hash_dev_packages_and_options(e)
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let options = self.options()?;
        let dir = Path::new(self.working_dir.as_deref().unwrap_or(""));
        let composer = prepare(b)?;
        let lock = b.project.root.join(dir).join("composer.lock");
        let locked = lock.exists();
        let args = ["--no-interaction", "install"].into_iter().chain(options);
        let mut command = composer.command(args);
        command.work_dir = Path::new("/work").join(dir);
        let work_dir = command.work_dir.clone();
        b.run(&command)?;
        b.state.used.composer.insert(work_dir);
        if !locked && lock.exists() {
            b.progress.hint(&format!(
                "composer created {:?}; commit it so that everyone gets the same package versions",
                dir.join("composer.lock")
            ));
        }
        Ok(())
    }

    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        super::composer::replay(b)
    }

    fn project_files(&self) -> Vec<PathBuf> {
        let dir = Path::new(self.working_dir.as_deref().unwrap_or(""));
        vec![dir.join("composer.json")]
    }

    fn runs_programs(&self) -> bool {
        true
    }
}

impl ComposerDependenciesStep {
    /// Adds the locked development packages and the install options to the container's version hash. The
    /// original vagga implementation ignored these inputs.
    ///
    /// Each input is hashed only if it differs from the default, so that containers with default values keep
    /// their existing hash. `require-dev` in `composer.json` is omitted because it matters only until the
    /// first build creates the lock file.
    fn hash_dev_packages_and_options(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let lock = self.read_lock_file(e)?;
        let pinned = lock
            .as_ref()
            .and_then(|lock| lock.get("packages-dev")?.as_array());
        for package in pinned.into_iter().flatten().filter(|_| self.dev) {
            e.field("development", package);
        }
        e.opt("prefer", &self.prefer);
        let flags = [
            (!self.dev, "no_dev"),
            (self.ignore_platform_reqs, "ignore_platform_reqs"),
            (self.no_autoloader, "no_autoloader"),
            (self.no_scripts, "no_scripts"),
            (self.no_plugins, "no_plugins"),
            (self.optimize_autoloader, "optimize_autoloader"),
            (self.classmap_authoritative, "classmap_authoritative"),
        ];
        for (_, name) in flags.iter().filter(|(enabled, _)| *enabled) {
            e.field(name, true);
        }
        Ok(())
    }

    fn read_lock_file(&self, e: &VersionHashInputEncoder) -> Result<Option<Value>, VersionHashError> {
        let path = Path::new(self.working_dir.as_deref().unwrap_or("")).join("composer.lock");
        match e.read_optional(&path)? {
            Some(_) => e.read_json(&path).map(Some),
            None => Ok(None),
        }
    }

    /// Returns the command-line flags for `composer install`.
    fn options(&self) -> Result<Vec<&'static str>, VaggaError> {
        let prefer = match self.prefer.as_deref() {
            None => None,
            Some("source") => Some("--prefer-source"),
            Some("dist") => Some("--prefer-dist"),
            Some(bad) => {
                return Err(VaggaError::new(format!(
                    "`prefer` of !ComposerDependencies must be `source` or `dist`, not {bad:?}"
                )));
            }
        };
        let flags = [
            (!self.dev, "--no-dev"),
            (self.ignore_platform_reqs, "--ignore-platform-reqs"),
            (self.no_autoloader, "--no-autoloader"),
            (self.no_scripts, "--no-scripts"),
            (self.no_plugins, "--no-plugins"),
            (self.optimize_autoloader, "--optimize-autoloader"),
            (self.classmap_authoritative, "--classmap-authoritative"),
        ];
        let enabled_flags = flags
            .into_iter()
            .filter(|(enabled, _)| *enabled)
            .map(|(_, flag)| flag);
        Ok(prefer.into_iter().chain(enabled_flags).collect())
    }
}

fn hash_json_key(e: &mut VersionHashInputEncoder, label: &str, object: &Value, key: &str) {
    e.field(label, object.get(key).unwrap_or(&Value::Null));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn default_step() -> ComposerDependenciesStep {
        ComposerDependenciesStep {
            working_dir: None,
            dev: true,
            prefer: None,
            ignore_platform_reqs: false,
            no_autoloader: false,
            no_scripts: false,
            no_plugins: false,
            optimize_autoloader: false,
            classmap_authoritative: false,
        }
    }

    #[test]
    fn maps_options_to_install_flags() {
        assert!(default_step().options().unwrap().is_empty());
        let s = ComposerDependenciesStep {
            dev: false,
            prefer: Some("dist".into()),
            no_autoloader: true,
            classmap_authoritative: true,
            ..default_step()
        };
        assert_eq!(
            s.options().unwrap().join(" "),
            "--prefer-dist --no-dev --no-autoloader --classmap-authoritative"
        );
        let invalid = ComposerDependenciesStep {
            prefer: Some("wrong".into()),
            ..default_step()
        };
        assert_eq!(
            invalid.options().unwrap_err().message,
            "`prefer` of !ComposerDependencies must be `source` or `dist`, not \"wrong\""
        );
    }
}
