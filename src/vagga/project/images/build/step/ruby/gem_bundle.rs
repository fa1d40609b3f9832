//! The `!GemBundle` build step, which installs gems with Bundler.

use std::io;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

use super::gemfile::{lock_file, read_gemfiles, significant_lines};
use super::gems::{BIN_DIR, prepare, provide_bundler, provide_feature};
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::distro::RequiredDistroTool;
use crate::images::build::step::{
    BuildStep, ImageBuilder, IoErrorContextExt, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

const TRUST_POLICIES: [&str; 3] = ["LowSecurity", "MediumSecurity", "HighSecurity"];

keys! {
    /// Installs the gem versions pinned in `Gemfile.lock`.
    #[scalar(gemfile)]
    pub struct GemBundleStep {
        /// Path of the Gemfile, relative to the project.
        gemfile: PathBuf = "Gemfile",
        /// Gem groups to skip.
        without: Vec<String>,
        /// Gem trust policy: `LowSecurity`, `MediumSecurity` or `HighSecurity`.
        trust_policy: Option<String>,
    }
}

impl BuildStep for GemBundleStep {
    /// Adds the following inputs to the container's version hash, in order:
    ///
    /// 1. The path of the Gemfile.
    /// 2. The raw contents of the Gemfile, if `Gemfile.lock` exists next to it. This is a mistake of the
    ///    original vagga implementation, which is kept so that existing hashes do not change.
    /// 3. Each line of the Gemfile, except blank lines and comments.
    /// 4. The step's options.
    /// 5. The lock file, and the path and lines of each file that the Gemfile references. The original vagga
    ///    implementation ignored these inputs.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.path("gemfile", &self.gemfile);
        let mut files = read_gemfiles(&e.work, &self.gemfile)
            .map_err(VersionHashError::failed)?
            .into_iter();
        let text = files.next().map(|(_, text)| text).unwrap_or_default();
        let lock = self
            .gemfile
            .parent()
            .unwrap_or(Path::new(""))
            .join("Gemfile.lock");
        match e.work.stat(&lock) {
            Ok(_) => e.raw(text.as_bytes()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(VersionHashError::failed(format!("cannot read {lock:?}: {error}"))),
        }
        significant_lines(&text).for_each(|line| e.field("line", line));
        if !self.without.is_empty() {
            e.list("without", &self.without);
        }
        e.opt("trust_policy", &self.trust_policy);
        if let Some(lock) = e.read_optional(&lock_file(&self.gemfile))? {
            e.field("lock", lock);
        }
        for (path, text) in files {
            e.path("file", &path);
            significant_lines(&text).for_each(|line| e.field("line", line));
        }
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        check_policy(self.trust_policy.as_deref())?;
        let project = ConfinedRootDir::open(&b.project.root).with_path("open project", &b.project.root)?;
        let files = read_gemfiles(&project, &self.gemfile).map_err(VaggaError::new)?;
        let gem = prepare(b)?;
        if b.state.distribution.is_some() {
            provide_feature(b, RequiredDistroTool::Https)?;
            if files.iter().any(|(_, text)| uses_git(text)) {
                provide_feature(b, RequiredDistroTool::Git)?;
            }
        }
        provide_bundler(b, &gem)?;
        let lock = lock_file(&b.project.root.join(&self.gemfile));
        let locked = lock.exists();
        let mut command = InContainerBuildCommand::new(["bundle", "install"]);
        if let Some(policy) = &self.trust_policy {
            command
                .argv
                .extend(["--trust-policy", policy.as_str()].map(Into::into));
        }
        command.environ.extend(self.environ());
        b.run(&command)?;
        if !locked && lock.exists() {
            b.progress.hint(&format!(
                "bundler created {:?}; commit it so that everyone gets the same gem versions",
                lock_file(&self.gemfile)
            ));
        }
        Ok(())
    }

    fn title(&self) -> String {
        self.gemfile.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.gemfile.clone()]
    }

    fn runs_programs(&self) -> bool {
        true
    }
}

impl GemBundleStep {
    /// Returns Bundler's settings as environment variables (see bundle-config(1)). Bundler 4 removed the
    /// equivalent command-line options.
    fn environ(&self) -> Vec<(String, String)> {
        let gemfile = Path::new("/work").join(&self.gemfile);
        let mut all: Vec<(String, String)> = [
            ("BUNDLE_GEMFILE", gemfile.to_string_lossy().as_ref()),
            ("BUNDLE_PATH__SYSTEM", "true"),
            ("BUNDLE_SYSTEM_BINDIR", BIN_DIR),
            ("BUNDLE_SILENCE_ROOT_WARNING", "true"),
            // Keep Bundler's own files out of the project.
            ("BUNDLE_APP_CONFIG", "/tmp/bundle-config"),
            ("BUNDLE_USER_HOME", "/tmp/bundle-home"),
        ]
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .into();
        // Up to Bundler 3, `BUNDLE_BIN` creates binstubs (wrapper scripts) that load the whole Gemfile. Gems
        // that are installed from Git need these binstubs. However, the binstubs fail if any Gemfile group is
        // excluded.
        all.push(if self.without.is_empty() {
            ("BUNDLE_BIN".into(), BIN_DIR.into())
        } else {
            ("BUNDLE_WITHOUT".into(), self.without.join(":"))
        });
        all
    }
}

fn check_policy(policy: Option<&str>) -> Result<(), VaggaError> {
    match policy {
        Some(bad) if !TRUST_POLICIES.contains(&bad) => Err(VaggaError::new(format!(
            "`trust-policy` of !GemBundle must be `LowSecurity`, `MediumSecurity` or `HighSecurity`, not \
             {bad:?}"
        ))),
        _ => Ok(()),
    }
}

/// Returns true if a Gemfile has a Git source, or if a gemspec runs Git to list its files.
fn uses_git(gemfile: &str) -> bool {
    const SOURCES: [&str; 9] = [
        "git ",
        "git:",
        ":git ",
        ":git=",
        "github:",
        ":github",
        "gist:",
        "git_source",
        "git ls-files",
    ];
    gemfile
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with('#'))
        .any(|line| line.starts_with("git ") || SOURCES.iter().skip(1).any(|s| line.contains(s)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unknown_trust_policy() {
        assert!(check_policy(None).is_ok());
        assert!(check_policy(Some("HighSecurity")).is_ok());
        assert_eq!(
            check_policy(Some("invalid")).unwrap_err().message,
            "`trust-policy` of !GemBundle must be `LowSecurity`, `MediumSecurity` or `HighSecurity`, \
             not \"invalid\""
        );
    }

    #[test]
    fn detects_git_sources() {
        assert!(uses_git("gem 'x', git: 'https://h/x'"));
        assert!(uses_git("gem 'x', :git => 'https://h/x'"));
        assert!(uses_git("git 'https://h/x' do"));
        assert!(uses_git("gem 'x', github: 'u/x'"));
        assert!(!uses_git("source 'https://h'\n# git 'x'\ngem 'digit'\n"));
    }

    #[test]
    fn passes_bundler_settings_in_the_environment() {
        let s = GemBundleStep {
            gemfile: "site/Gemfile".into(),
            without: vec!["development".into(), "test".into()],
            trust_policy: None,
        };
        let all = s.environ();
        let has = |name: &str, value: &str| all.contains(&(name.to_string(), value.to_string()));
        assert!(has("BUNDLE_GEMFILE", "/work/site/Gemfile"));
        assert!(has("BUNDLE_WITHOUT", "development:test"));
        assert!(has("BUNDLE_SYSTEM_BINDIR", "/usr/local/bin"));
    }
}
