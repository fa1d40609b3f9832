//! The `!YarnDependencies` build step, which installs the packages pinned in `yarn.lock`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use common::config::schema::RELATIVE;

use super::npm::{self, DetectedNpmTool};
use super::npm_config::NpmConfigStep;
use super::staging::NpmStagingDir;
use super::yarn::{self, CACHE_DIR};
use super::{manifest, modules};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Installs the package versions pinned in `yarn.lock`.
    #[scalar(dir)]
    pub struct YarnDependenciesStep {
        /// Directory that contains `package.json` and `yarn.lock`.
        dir: PathBuf as RELATIVE = ".",
        /// Skips `devDependencies`.
        production: bool,
        /// Includes `optionalDependencies` in the container's version hash.
        optional: bool,
    }
}

impl BuildStep for YarnDependenciesStep {
    /// Adds these inputs to the container's version hash: the `production` flag, the enabled dependency
    /// sections of `package.json` and the raw contents of `yarn.lock`. The lock file must list every
    /// dependency in those sections.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.field("production", self.production);
        let lock_path = self.dir.join("yarn.lock");
        let Some(lock) = e.read_optional(&lock_path)? else {
            return Err(VersionHashError::NotReady(format!(
                "{lock_path:?} does not exist"
            )));
        };
        let package = e.read_json(&self.dir.join("package.json"))?;
        let patterns = lock_patterns(&lock);
        let groups = [
            (true, "dependencies"),
            (!self.production, "devDependencies"),
            (self.optional, "optionalDependencies"),
        ];
        for (_, group) in groups.iter().filter(|(enabled, _)| *enabled) {
            for (name, spec) in manifest::entries(&package, group).map_err(VersionHashError::failed)? {
                if !patterns.contains(format!("{name}@{spec}").as_str()) {
                    return Err(VersionHashError::NotReady(format!(
                        "{lock_path:?} is out of date: it does not list {name}@{spec}; run `yarn install` \
                         to update it"
                    )));
                }
                e.field(&name, spec);
            }
        }
        e.raw(lock.as_bytes());
        Ok(())
    }

    /// Runs Yarn in the project directory, because Yarn updates `yarn.lock` there if entries are missing. The
    /// project's own `node_modules` is hidden while Yarn runs.
    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let package = npm::read_json(&b.project.resolve_path(&self.dir.join("package.json"))?)?;
        let specs = manifest::all_specs(&package);
        let config = npm::config(b)?;
        let version = yarn::version_to_install(&config)?;
        let npm = npm::prepare_for_yarn(b, &specs)?;
        if let Some(version) = version {
            yarn::install(b, &npm, &version)?;
        }
        b.mount_cache(Path::new(CACHE_DIR), Path::new("yarn-cache"))?;
        let stage = NpmStagingDir::new(b)?;
        let command = self.command(b, &npm, &config, &stage)?;
        let hidden = Path::new("/work").join(&self.dir).join("node_modules");
        let result = b
            .with_hidden_dir(&hidden, |b| b.run(&command))
            .and_then(|()| modules::move_to_global_dir(b, &stage.modules_dir(), &npm.prefix))
            .and_then(|()| modules::make_importable(b));
        stage.remove(b, result)
    }

    fn title(&self) -> String {
        self.dir.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.dir.join("package.json")]
    }

    fn runs_programs(&self) -> bool {
        true
    }
}

impl YarnDependenciesStep {
    fn command(
        &self,
        b: &mut ImageBuilder,
        npm: &DetectedNpmTool,
        config: &NpmConfigStep,
        stage: &NpmStagingDir,
    ) -> Result<InContainerBuildCommand, VaggaError> {
        let dir = Path::new("/work").join(&self.dir);
        // Yarn defaults to its own package registry. Use the registry that npm uses instead, because npm's
        // setting comes from the host's configuration.
        let registry = if npm.is_available() {
            let mut query = npm.command(&["config", "get", "registry"]);
            query.work_dir = dir.clone();
            Some(b.capture_output(&query)?)
        } else {
            None
        };
        let mut argv = vec![config.yarn_exe.clone()];
        argv.extend(["install", "--no-progress", "--non-interactive"].map(String::from));
        argv.push(format!("--modules-folder={}", stage.modules_dir().display()));
        argv.push(format!("--cache-folder={CACHE_DIR}"));
        if self.production {
            argv.push("--production".into());
        }
        let mut command = InContainerBuildCommand::new(argv);
        command.work_dir = dir;
        command.environ.extend(npm::environ());
        let registry = registry.map(|text| String::from_utf8_lossy(&text).trim().to_string());
        command
            .environ
            .extend(registry.map(|registry| ("npm_config_registry".into(), registry)));
        Ok(command)
    }
}

/// Returns the `name@spec` patterns in a Yarn 1 lock file. They appear on lines of the form `pattern[,
/// pattern…]:` and may be quoted.
fn lock_patterns(lock: &str) -> BTreeSet<&str> {
    lock.lines()
        .filter(|line| !line.starts_with([' ', '\t', '#']))
        .filter_map(|line| line.trim_end().strip_suffix(':'))
        .flat_map(|line| line.split(", "))
        .map(|pattern| pattern.trim().trim_matches('"'))
        .filter(|pattern| !pattern.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lock_file_patterns() {
        let lock =
            "# yarn lockfile v1\n\n\"@b/x@^7.0.0\", a@1:\n  version \"1\"\n  dependencies:\n    c \"1\"\n";
        assert_eq!(lock_patterns(lock), BTreeSet::from(["@b/x@^7.0.0", "a@1"]));
    }
}
