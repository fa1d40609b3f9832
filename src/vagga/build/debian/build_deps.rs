//! Removes build-only packages from Debian and Ubuntu images.

use std::collections::BTreeSet;
use std::io;

use super::deb822;
use super::system::{AptSystem, UNIVERSE};
use crate::vagga::build::builder::Builder;
use crate::vagga::failure::{Failure, IoContext};

const STATUS: &str = "/var/lib/dpkg/status";

/// apt options that stop `autoremove` from keeping packages that are only recommended or suggested.
const STRICT: [&str; 4] = [
    "-o",
    "APT::AutoRemove::RecommendsImportant=false",
    "-o",
    "APT::AutoRemove::SuggestsImportant=false",
];

impl AptSystem {
    /// Returns the names of the installed packages from dpkg's database.
    pub(super) fn installed(b: &Builder) -> Result<BTreeSet<String>, Failure> {
        let file = b.root.open_read(STATUS).at("read", STATUS)?;
        let mut reader = deb822::Reader::new(io::BufReader::new(file));
        let mut stanza = deb822::Stanza::default();
        let mut names = BTreeSet::new();
        let bad = |e: deb822::Error| Failure::new(format!("cannot read {STATUS:?}: {e}"));
        while reader.next(&["Package", "Status"], &mut stanza).map_err(bad)? {
            if stanza.get("Status").is_some_and(|s| s.ends_with(" installed")) {
                names.extend(stanza.get("Package").map(str::to_string));
            }
        }
        Ok(names)
    }

    /// Drops the layers that contain build dependencies from the image, then uninstalls any build
    /// dependencies that remain.
    ///
    /// By default, apt keeps packages that another package recommends or suggests. For example, apt itself
    /// suggests `dpkg-dev`, which pulls in the compiler. This function disables that rule, but protects the
    /// packages that were not installed as build dependencies.
    pub(super) fn remove_build_deps(&mut self, b: &mut Builder) -> Result<(), Failure> {
        let names: Vec<String> = self.build_deps.difference(&self.kept).cloned().collect();
        if names.is_empty() {
            return Ok(());
        }
        b.leave_out_tools(STATUS, UNIVERSE)?;
        let there = Self::installed(b)?;
        let names: Vec<String> = names.into_iter().filter(|name| there.contains(name)).collect();
        if names.is_empty() {
            return Ok(());
        }
        self.mark(b, "auto", &names)?;
        let mut words = vec!["apt-get", "autoremove", "--simulate", "-q"];
        words.extend(STRICT);
        let plan = b.output_of(&self.apt(&words))?;
        let others: Vec<String> = removals(&String::from_utf8_lossy(&plan))
            .filter(|name| !self.introduced.contains(*name))
            .map(String::from)
            .collect();
        self.mark(b, "manual", &others)?;
        let mut words = vec!["apt-get", "autoremove", "--purge", "-q", "-y"];
        words.extend(STRICT);
        let lock = self.lock_archives(b)?;
        b.run(&self.apt(&words))?;
        drop(lock);
        self.mark(b, "auto", &others)
    }

    fn mark(&self, b: &mut Builder, how: &str, names: &[String]) -> Result<(), Failure> {
        if names.is_empty() {
            return Ok(());
        }
        let mut words: Vec<String> = ["apt-mark", how].map(String::from).into();
        words.extend_from_slice(names);
        b.output_of(&self.apt(&words)).map(|_| ())
    }
}

/// Returns the package names, without architecture, from the `Remv NAME …` and `Purg NAME …` lines of an apt
/// simulation.
fn removals(plan: &str) -> impl Iterator<Item = &str> {
    plan.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        if !matches!(words.next(), Some("Remv" | "Purg")) {
            return None;
        }
        let name = words.next()?;
        Some(name.split_once(':').map_or(name, |(name, _)| name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulations_are_read() {
        let plan = "Reading...\nRemv gcc [12]\nPurg libx:amd64 [1] []\nInst y\n";
        assert_eq!(removals(plan).collect::<Vec<_>>(), ["gcc", "libx"]);
    }
}
