//! `vagga doctor`, which checks whether vagga can work on this host and explains how to fix any problems.
//!
//! Features are tested directly where possible: a user namespace with UID and GID maps, mounts and an
//! overlay. Everything else is read from the system. Pure functions then turn these facts into findings. When
//! a normal run or build fails, it shows the same hints through [`vagga_base::sandbox::hint_for`].

mod facts;
mod findings;
mod networks;
mod probe;

use std::fmt;
use std::io;
use std::path::Path;

use common::cli::output::print;

use vagga_base::failure::{VaggaError, exit};
use vagga_base::host_packages;
use vagga_base::sandbox::ContainerSetupStage;

/// The outcome of a `doctor` check, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoctorCheckStatus {
    /// No action is needed.
    Ok,
    /// vagga works, but with missing features or reduced performance.
    Warn,
    /// vagga cannot work.
    Fail,
}

/// The result of one `doctor` check, printed as one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DoctorCheckResult {
    pub level: DoctorCheckStatus,
    /// Short name of the check, such as `user namespaces`.
    pub check: &'static str,
    /// Description of the result.
    pub message: String,
    /// The fix: a command to run, or a change to request from the administrator.
    pub hint: Option<String>,
}

impl fmt::Display for DoctorCheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            DoctorCheckStatus::Ok => "ok",
            DoctorCheckStatus::Warn => "warn",
            DoctorCheckStatus::Fail => "fail",
        };
        write!(f, "{level:<5} {}: {}", self.check, self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "; fix: {hint}"),
            None => Ok(()),
        }
    }
}

/// Checks the host and prints one line per check to stdout. `storage` is the image directory, which may not
/// exist yet.
///
/// Returns exit code 0 if vagga can work and 1 otherwise.
pub fn run(storage: &Path) -> u8 {
    let findings = findings::evaluate(&facts::HostDiagnosticReadings::collect(storage));
    let mut worst = DoctorCheckStatus::Ok;
    for finding in &findings {
        // Ignore write errors, such as a pipe closed by `head`.
        let _ = print(&format!("{finding}\n"));
        worst = worst.max(finding.level);
    }
    match worst {
        DoctorCheckStatus::Fail => 1,
        DoctorCheckStatus::Ok | DoctorCheckStatus::Warn => 0,
    }
}

/// Prints the command that installs the missing packages, if there are any, and returns the exit code. Root gets the
/// same result as an ordinary user, because root runs the installers.
pub fn check_packages() -> u8 {
    let missing = host_packages::missing();
    if missing.is_empty() {
        return 0;
    }
    let _ = print(&format!(
        "vagga needs more packages: {}\n",
        host_packages::install_command(&missing)
    ));
    1
}

/// Tests whether overlayfs can be mounted and used in a container. Fails with exit code 122 if no container
/// can be created at all.
pub fn overlay_support() -> Result<bool, VaggaError> {
    let setup_error = |reason: String| {
        VaggaError::new(format!("cannot set up a container: {reason}")).with_exit(exit::USAGE)
    };
    let result =
        probe::probe_container(&vagga_base::ids::maximal_maps().map_err(|f| setup_error(f.message))?);
    if let Err(errno) = result.clone {
        return Err(setup_error(format!(
            "cannot create Linux namespaces: {}; run `vagga doctor` to find the cause",
            io::Error::from_raw_os_error(errno)
        )));
    }
    result.maps.map_err(setup_error)?;
    let errno = |stage| {
        result
            .stages
            .iter()
            .find(|(s, _)| *s == stage)
            .map(|(_, errno)| *errno)
    };
    match errno(ContainerSetupStage::Overlay) {
        Some(errno) => Ok(errno == 0),
        None => Err(setup_error(
            "this host does not permit mounting file systems in a user namespace; run `vagga doctor` to \
             find the cause"
                .into(),
        )),
    }
}
