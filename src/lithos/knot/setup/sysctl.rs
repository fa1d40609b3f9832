//! Applies a container's namespaced kernel settings: its hostname and its `sysctls`.

use std::collections::BTreeMap;
use std::{fmt, io};

use common::container::sysctl;
use sys::monotonic;
use sys::process::{self, HelperProcess, NamespaceFlags};

/// A container's hostname and sysctls, which are applied before its root file system is entered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerHostnameAndSysctls {
    /// The container's hostname. `None` keeps the host's name.
    pub host_name: Option<String>,
    /// Sysctl values by dotted name.
    pub sysctls: BTreeMap<String, String>,
}

impl fmt::Display for ContainerHostnameAndSysctls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = &self.host_name {
            writeln!(f, "host-name {name}")?;
        }
        for (name, value) in &self.sysctls {
            writeln!(f, "sysctl {name}={value:?}")?;
        }
        Ok(())
    }
}

impl ContainerHostnameAndSysctls {
    /// Applies the settings. The caller must be in the container's namespaces, with all capabilities and with
    /// the host's procfs still mounted.
    ///
    /// An error names the setting that failed.
    pub fn apply(&self) -> io::Result<()> {
        if let Some(name) = &self.host_name {
            nix::unistd::sethostname(name).map_err(|e| {
                io::Error::other(format!(
                    "cannot set host-name {name}: {}; check that `host-name` in the container file is at most \
                     64 bytes long",
                    io::Error::from(e)
                ))
            })?;
        }
        if self.sysctls.is_empty() {
            return Ok(());
        }
        // Write the sysctls in a child process, because that may require switching users.
        let helper = HelperProcess::start(NamespaceFlags::empty(), |_| {
            self.sysctls.iter().try_for_each(|(name, value)| set(name, value))
        });
        helper?.finish()
    }
}

/// Size of the range from which the service's PID inside the container is chosen at random. The kernel's
/// `pid_max` is assumed to be larger.
const PID_RANGE: u64 = 30_000;

/// Makes the next process in this PID namespace get a different PID on each container start.
///
/// A killed service may leave its PID file on a volume. If the service always had PID 2, the restarted
/// service would find its own PID in that file and conclude that another instance is running. If procfs is
/// read-only, the PID remains 2.
pub fn randomize_next_pid() {
    // The PID does not need to be unpredictable.
    let number = monotonic::micros() % PID_RANGE + 2;
    let _ = std::fs::write("/proc/sys/kernel/ns_last_pid", number.to_string());
}

fn set(name: &str, value: &str) -> io::Result<()> {
    match sysctl::set(name, value) {
        // Only the owner may write an IPC sysctl. The owner is the container's root or, in older kernels, the
        // host's root (`ipc_permissions()` in `ipc/ipc_sysctl.c`). The first attempt ran as the host's root
        // and was denied, so retry as the container's root.
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied && process::set_ids(0, 0, None).is_ok() => {
            sysctl::set(name, value)
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_printed() {
        let settings = ContainerHostnameAndSysctls {
            host_name: Some("web-0".into()),
            sysctls: BTreeMap::from([("kernel.sem".into(), "250 32000".into())]),
        };
        assert_eq!(
            settings.to_string(),
            "host-name web-0\nsysctl kernel.sem=\"250 32000\"\n"
        );
        assert_eq!(ContainerHostnameAndSysctls::default().to_string(), "");
    }
}
