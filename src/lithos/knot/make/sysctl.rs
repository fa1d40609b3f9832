//! What the kernel keeps for the container alone, in namespaces of its own: its host name, and what `sysctls`
//! set.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

use crate::sys::monotonic;
use crate::sys::process::{self, WaitOptions};

/// Longest label of a host name, bytes (RFC 1123, section 2.1).
const LONGEST_LABEL: usize = 63;

/// Set before the root of the container is there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// Its host name; `None` = that of the host.
    pub host_name: Option<String>,
    /// Values by names with dots.
    pub sysctls: BTreeMap<String, String>,
}

impl fmt::Display for Settings {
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

impl Settings {
    /// By a process in the container's namespaces that still has all capabilities over them, and the procfs
    /// of the host.
    ///
    /// Errors name the setting.
    pub fn apply(&self) -> io::Result<()> {
        if let Some(name) = &self.host_name {
            nix::unistd::sethostname(name).map_err(|e| {
                io::Error::other(format!("cannot set host-name {name}: {}", io::Error::from(e)))
            })?;
        }
        if self.sysctls.is_empty() {
            return Ok(());
        }
        // In a child, which may have to become another user for it.
        let (child, done) =
            process::vfork(|| self.sysctls.iter().try_for_each(|(name, value)| set(name, value)))?;
        process::wait(Some(child.pid), WaitOptions::default())?;
        done.unwrap_or_else(|| {
            Err(io::Error::other(
                "sysctls: the helper process that sets them was killed; check the kernel log for \
                     the OOM killer",
            ))
        })
    }
}

/// Numbers for the first process of a service, at most; `pid_max` is never below.
const NUMBERS: u64 = 30_000;

/// Has the next process of this PID namespace get another number than in the container before. A service that
/// was killed leaves its pid file in a volume: were it number 2 each time, its successor would take itself
/// for the one that runs.
///
/// Where that cannot be (a read-only procfs) it is number 2.
pub fn vary_numbers() {
    // It need not be hard to guess.
    let number = monotonic::micros() % NUMBERS + 2;
    let _ = std::fs::write("/proc/sys/kernel/ns_last_pid", number.to_string());
}

fn set(name: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(name.replace('.', "/"));
    let write = || {
        OpenOptions::new()
            .write(true)
            .open(&path)?
            .write_all(value.as_bytes())
    };
    let written = match write() {
        // Limits of IPC belong to root of the container, or to root of the host in older kernels
        // (ipc_permissions() in ipc/ipc_sysctl.c): that is who this process is until here.
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => match process::set_ids(0, 0, None) {
            Ok(()) => write(),
            Err(_) => Err(e),
        },
        written => written,
    };
    written.map_err(|e| io::Error::new(e.kind(), format!("sysctls: cannot set {name} to {value:?}: {e}")))
}

/// The host name of a container that has an address of its own, and none in its file: `web-0` for
/// `app/web.0`.
pub fn default_host_name(container: &str) -> String {
    let (_, own) = container.split_once('/').unwrap_or_default();
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let name: String = own.chars().map(plain).collect();
    // The end tells instances apart.
    let cut = name.get(name.len().saturating_sub(LONGEST_LABEL)..);
    cut.unwrap_or_default().trim_start_matches('-').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_host_names_are_labels() {
        for (container, name) in [
            ("app/web.0", "web-0"),
            ("app/my_app.v2.11", "my-app-v2-11"),
            ("app/cmd.migrate.77", "cmd-migrate-77"),
            ("app/_é.3", "3"),
        ] {
            assert_eq!(default_host_name(container), name);
        }
        let long = default_host_name(&format!("app/{}.12", "x".repeat(100)));
        assert!(long.len() == 63 && long.ends_with("x-12"), "{long}");
    }

    #[test]
    fn settings_are_printed() {
        let settings = Settings {
            host_name: Some("web-0".into()),
            sysctls: BTreeMap::from([("kernel.sem".into(), "250 32000".into())]),
        };
        assert_eq!(
            settings.to_string(),
            "host-name web-0\nsysctl kernel.sem=\"250 32000\"\n"
        );
        assert_eq!(Settings::default().to_string(), "");
    }
}
