//! Runs the release's own statically linked `apk` in the build's root filesystem.
//!
//! `apk` uses neither the network nor its own cache. Its repositories are directories in the build's `/run`
//! that contain already verified indexes and packages, and it checks their digests again while unpacking.
//! Builds therefore do not depend on how well a given `apk` version supports proxies, certificates and
//! signatures.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;

use super::apk::Apk;
use super::installed::{self, Installed};
use crate::sys::path::Root;
use crate::vagga::archive::{unpack_tar, Options, Writer};
use crate::vagga::build::builder::Builder;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::failure::{Failure, IoContext};

/// Name of the Alpine package that contains `apk.static`.
pub const PACKAGE: &str = "apk-tools-static";
/// Directory for `apk` and its local repositories. It is held in memory and discarded after the build.
const DIR: &str = "/run/vagga/apk";
/// Read-only mount point of the package cache.
pub const SHELF: &str = "/run/vagga/apk/packages";
/// The default cache directory of `apk`. It is hidden while `apk` runs, so that files from other builds
/// cannot affect the result.
pub const CACHE: &str = "/etc/apk/cache";

/// A statically linked `apk` that has been unpacked into the build's root filesystem.
#[derive(Debug)]
pub struct Program {
    /// Command-line options passed to every `apk` invocation.
    options: Vec<&'static str>,
}

/// A package that a simulated `apk` run would install.
#[derive(Debug, PartialEq, Eq)]
pub struct Planned {
    pub name: String,
    pub version: String,
}

impl Program {
    /// Unpacks `apk-tools-static` from `apk` and mounts the package cache directory `packages`.
    pub fn unpack(b: &mut Builder, apk: &Apk, packages: &Path) -> Result<Program, Failure> {
        let options = Options::default();
        let failed = |e: String| {
            Failure::new(format!(
                "cannot unpack package {PACKAGE}: {e}; vagga needs it to install Alpine packages, so check \
                 free disk space or try another `alpine-mirror`"
            ))
        };
        let shelf = Path::new(SHELF);
        b.root.mkdir_all(shelf, 0o755).at("create directory", shelf)?;
        if !b.mounted.iter().any(|m| m.at == shelf) {
            b.mount_dir(shelf, packages, true)?;
        }
        let writer = Writer::new(&b.root, &Path::new(DIR).join("program"), &options)
            .map_err(|e| failed(e.to_string()))?;
        let data = apk.data().map_err(|e| failed(e.to_string()))?;
        unpack_tar(data, writer).map_err(|e| failed(e.to_string()))?;
        let mut options = vec!["--no-progress", "--allow-untrusted", "--repositories-file"];
        options.push("/run/vagga/apk/repositories");
        // apk 3 writes a log file whose timestamps would make the image non-reproducible.
        if !apk.info("pkgver").starts_with("2.") {
            options.push("--no-logfile");
        }
        Ok(Program { options })
    }

    fn command(&self, words: &[&str]) -> GuestCommand {
        let program = "/run/vagga/apk/program/sbin/apk.static";
        let mut command = GuestCommand::new([&[program], words, &self.options].concat());
        command.work_dir = "/".into();
        command.skip_sync = true;
        command
    }

    /// Simulates an `apk` command and returns the packages that it would install.
    ///
    /// Fails with the error message of `apk` if the simulation fails.
    pub fn plan(&self, b: &mut Builder, words: &[&str]) -> Result<Vec<Planned>, Failure> {
        if !b.root.exists(installed::DATABASE) {
            self.ask(b, &["add", "--initdb"])?;
        }
        let text = self.ask(b, &[words, &["--simulate"]].concat())?;
        Ok(text.lines().filter_map(planned).collect())
    }

    fn ask(&self, b: &mut Builder, words: &[&str]) -> Result<String, Failure> {
        let mut command = self.command(words);
        command.capture_errors = true;
        let (text, done) = b.without(Path::new(CACHE), |b| b.answer_of(&command))?;
        let text = String::from_utf8_lossy(&text).into_owned();
        match refusal(&text) {
            None if done => Ok(text),
            None => Err(Failure::new(format!("apk failed: {}", text.trim()))),
            Some(why) => Err(Failure::new(format!("apk: {why}")).with_hint(
                "check the package name, and that its repository is enabled (for example with `!Repo \
                     community`)",
            )),
        }
    }

    /// Runs an `apk` command and checks that it installed all `planned` packages without breaking any.
    pub fn run(&self, b: &mut Builder, words: &[&str], planned: &[Planned]) -> Result<(), Failure> {
        let broken = |packages: &[Installed]| -> BTreeSet<String> {
            let broken = packages.iter().filter(|p| p.broken);
            broken.map(|p| format!("{}-{}", p.name, p.version)).collect()
        };
        let before = broken(&installed::packages(&b.root)?);
        let command = self.command(words);
        let result = b.without(Path::new(CACHE), |b| b.run(&command));
        // Check the database, because `apk` in old releases exits with code 0 even if it fails.
        let after = installed::packages(&b.root)?;
        let is_missing = |p: &&Planned| !after.iter().any(|a| a.name == p.name && a.version == p.version);
        let missing = planned
            .iter()
            .find(is_missing)
            .map(|p| format!("{}-{}", p.name, p.version));
        match missing.or_else(|| broken(&after).difference(&before).next().cloned()) {
            Some(name) => Err(Failure::new(format!(
                "cannot install package {name}; see the apk output above"
            ))),
            None => result,
        }
    }
}

/// Returns the local directory for architecture `arch` of the repository with the given `index`.
pub fn repository(nth: usize, arch: &str) -> String {
    format!("{DIR}/{nth}/{arch}")
}

/// Writes the repository list for `apk`, given the index and optional tag of each repository.
pub fn list<'a>(root: &Root, all: impl Iterator<Item = (usize, Option<&'a str>)>) -> Result<(), Failure> {
    let line = |(nth, tag): (usize, Option<&str>)| match tag {
        Some(tag) => format!("@{tag} {DIR}/{nth}\n"),
        None => format!("{DIR}/{nth}\n"),
    };
    let text: String = all.map(line).collect();
    write(root, &format!("{DIR}/repositories"), text.as_bytes())
}

/// Writes a file inside `root`, creating its parent directories.
pub fn write(root: &Root, path: &str, bytes: &[u8]) -> Result<(), Failure> {
    let dir = Path::new(path).parent().unwrap_or(Path::new("/"));
    root.mkdir_all(dir, 0o755).at("create directory", dir)?;
    root.create(path, 0o644)
        .and_then(|mut f| f.write_all(bytes))
        .at("write", path)
}

/// Parses a line of `apk --simulate` output, such as `(2/7) Installing NAME[@TAG] (VERSION)`. If the package
/// is already installed, the version has the form `OLD -> NEW`.
fn planned(line: &str) -> Option<Planned> {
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
    installs.contains(&verb).then(|| Planned {
        name: name.split('@').next().unwrap_or(name).to_string(),
        version: version.to_string(),
    })
}

/// Extracts the error message from the output of `apk` and joins it into a single line.
fn refusal(text: &str) -> Option<String> {
    let (_, error) = text.split_once("ERROR: ")?;
    let lines: Vec<&str> = error.split_whitespace().collect();
    Some(lines.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulations_are_read() {
        let text =
            "(1/5) Installing musl (1.2.5-r0)\n( 2/5) Upgrading b@edge (1 -> 2-r1)\n(3/5) Purging c (1)\n\
                    (4/5) Updating pinning d@edge (1)\nOK: 7 MiB in 15 packages\n";
        let found: Vec<String> = text
            .lines()
            .filter_map(planned)
            .map(|p| format!("{} {}", p.name, p.version))
            .collect();
        assert_eq!(found, ["musl 1.2.5-r0", "b 2-r1"]);
        assert_eq!(refusal(text), None);
    }

    #[test]
    fn errors_are_one_line() {
        let text = "WARNING: x\nERROR: unable to select packages:\n  x (no such package):\n    required by: world[x]\n";
        assert_eq!(
            refusal(text).unwrap(),
            "unable to select packages: x (no such package): required by: world[x]"
        );
    }
}
