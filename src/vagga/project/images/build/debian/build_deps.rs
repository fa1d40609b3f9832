//! Removes build-only packages from Debian and Ubuntu images.

use std::collections::BTreeSet;
use std::io;

use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::deb822;
use super::system::{AptPackageManager, UNIVERSE_SOURCES_PATH};
use crate::images::build::builder::ImageBuilder;

const DPKG_STATUS_PATH: &str = "/var/lib/dpkg/status";

/// apt options that stop `autoremove` from keeping packages that are only recommended or suggested.
const STRICT_AUTOREMOVE_OPTIONS: [&str; 4] = [
    "-o",
    "APT::AutoRemove::RecommendsImportant=false",
    "-o",
    "APT::AutoRemove::SuggestsImportant=false",
];

impl AptPackageManager {
    /// Returns the names of the installed packages from dpkg's database.
    pub(super) fn installed(b: &ImageBuilder) -> Result<BTreeSet<String>, VaggaError> {
        let file = b
            .root
            .open_read(DPKG_STATUS_PATH)
            .with_path("read", DPKG_STATUS_PATH)?;
        let mut reader = deb822::Deb822Reader::new(io::BufReader::new(file));
        let mut stanza = deb822::Deb822Stanza::default();
        let mut names = BTreeSet::new();
        let read_error = |e: deb822::Deb822ParseError| {
            VaggaError::new(format!(
                "cannot parse the image's package database {DPKG_STATUS_PATH:?}: {e}; check whether an \
                 earlier step modifies that file"
            ))
        };
        while reader
            .next(&["Package", "Status"], &mut stanza)
            .map_err(read_error)?
        {
            if stanza.get("Status").is_some_and(|s| s.ends_with(" installed")) {
                names.extend(stanza.get("Package").map(str::to_string));
            }
        }
        Ok(names)
    }

    /// Removes the packages that were needed only during the build from the image. First drops the image
    /// layers that contain them, and then uninstalls any that remain.
    ///
    /// By default, `apt-get autoremove` keeps packages that another package recommends or suggests. For
    /// example, apt itself suggests `dpkg-dev`, which pulls in the compiler. This function disables that
    /// behaviour. It also ensures that only packages which were installed for the build are removed.
    pub(super) fn remove_build_deps(&mut self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let names: Vec<String> = self
            .build_deps
            .difference(&self.runtime_packages)
            .cloned()
            .collect();
        if names.is_empty() {
            return Ok(());
        }
        b.drop_tool_layers(DPKG_STATUS_PATH, UNIVERSE_SOURCES_PATH)?;
        let installed = Self::installed(b)?;
        let names: Vec<String> = names
            .into_iter()
            .filter(|name| installed.contains(name))
            .collect();
        if names.is_empty() {
            return Ok(());
        }
        self.mark(b, "auto", &names)?;
        let mut args = vec!["apt-get", "autoremove", "--simulate", "-q"];
        args.extend(STRICT_AUTOREMOVE_OPTIONS);
        let plan = b.capture_output(&self.apt_command(&args))?;
        let protected: Vec<String> = removals(&String::from_utf8_lossy(&plan))
            .filter(|name| !self.installed_for_build.contains(*name))
            .map(String::from)
            .collect();
        self.mark(b, "manual", &protected)?;
        let mut args = vec!["apt-get", "autoremove", "--purge", "-q", "-y"];
        args.extend(STRICT_AUTOREMOVE_OPTIONS);
        let lock = self.lock_archives(b)?;
        b.run(&self.apt_command(&args))?;
        drop(lock);
        self.mark(b, "auto", &protected)
    }

    fn mark(&self, b: &mut ImageBuilder, mode: &str, names: &[String]) -> Result<(), VaggaError> {
        if names.is_empty() {
            return Ok(());
        }
        let mut args: Vec<String> = ["apt-mark", mode].map(String::from).into();
        args.extend_from_slice(names);
        b.capture_output(&self.apt_command(&args)).map(|_| ())
    }
}

/// Returns the package names, without architecture, from the `Remv NAME …` and `Purg NAME …` lines of an apt
/// simulation.
fn removals(plan: &str) -> impl Iterator<Item = &str> {
    plan.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        if !matches!(fields.next(), Some("Remv" | "Purg")) {
            return None;
        }
        let name = fields.next()?;
        Some(name.split_once(':').map_or(name, |(name, _)| name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_removals_from_simulation() {
        let plan = "Reading...\nRemv gcc [12]\nPurg libx:amd64 [1] []\nInst y\n";
        assert_eq!(removals(plan).collect::<Vec<_>>(), ["gcc", "libx"]);
    }
}
