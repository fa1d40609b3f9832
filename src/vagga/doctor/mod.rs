//! `vagga _doctor`, which checks whether vagga can work on this host and explains how to fix any problems.
//!
//! Features are tested directly where possible: a user namespace with ID maps, mounts and an overlay.
//! Everything else is read from the system. Pure functions then turn these facts into findings. A failed run
//! or build shows the same hints through [`super::sandbox::hint_for`].

mod facts;
mod findings;
mod networks;
mod probe;

use std::fmt;
use std::io;
use std::path::Path;

use super::failure::{exit, Failure};
use super::sandbox::Stage;
use crate::cli::output::print;

/// The outcome of a `_doctor` check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// No action is needed.
    Ok,
    /// vagga works, but with missing features or reduced performance.
    Warn,
    /// vagga cannot work.
    Fail,
}

/// The result of one `_doctor` check, printed as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub level: Level,
    /// Short name of the check, such as `user namespaces`.
    pub check: &'static str,
    /// Description of the result.
    pub what: String,
    /// The fix: a command to run, or a change to request from the administrator.
    pub remedy: Option<String>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Ok => "ok",
            Level::Warn => "warn",
            Level::Fail => "fail",
        };
        write!(f, "{level:<5} {}: {}", self.check, self.what)?;
        match &self.remedy {
            Some(remedy) => write!(f, "; fix: {remedy}"),
            None => Ok(()),
        }
    }
}

/// Checks the host and prints one line per check to stdout. `storage` is the image directory, which may not
/// exist yet.
///
/// Returns exit code 0 if vagga can work and 1 otherwise.
pub fn run(storage: &Path) -> u8 {
    let findings = findings::judge(&facts::Facts::collect(storage));
    let mut worst = Level::Ok;
    for finding in &findings {
        // Ignore write errors, such as a pipe closed by `head`.
        let _ = print(&format!("{finding}\n"));
        worst = worst.max(finding.level);
    }
    match worst {
        Level::Fail => 1,
        Level::Ok | Level::Warn => 0,
    }
}

/// Tests whether overlayfs can be mounted and used in a container. Fails with exit code 122 if no container
/// can be created at all.
pub fn overlay_support() -> Result<bool, Failure> {
    let setup =
        |why: String| Failure::new(format!("cannot set up a container: {why}")).with_exit(exit::USAGE);
    let trial = probe::attempt(&super::ids::maximal().map_err(|f| setup(f.message))?);
    if let Err(errno) = trial.clone {
        return Err(setup(format!(
            "the namespace test failed: {}; run `vagga _doctor` for details",
            io::Error::from_raw_os_error(errno)
        )));
    }
    trial.maps.map_err(setup)?;
    let errno = |wanted| {
        trial
            .inside
            .iter()
            .find(|(s, _)| *s == wanted)
            .map(|(_, errno)| *errno)
    };
    match errno(Stage::Overlay) {
        Some(errno) => Ok(errno == 0),
        None => Err(setup(
            "mounting is not permitted; run `vagga _doctor` for details".into(),
        )),
    }
}
