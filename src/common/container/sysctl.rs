//! The kernel parameters that a container may set, because they belong to one of its namespaces.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;

/// The prefixes of the sysctls that belong to the IPC namespace. See ipc_namespaces(7).
const IPC_PREFIXES: [&str; 4] = ["kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue."];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SysctlNamespace {
    Network,
    Ipc,
}

impl SysctlNamespace {
    /// Returns the namespace of the sysctl `name`. An error continues a sentence that starts with the name.
    pub fn of(name: &str) -> Result<SysctlNamespace, String> {
        let is_part = |part: &str| {
            !part.is_empty()
                && part
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        };
        if !name.split('.').all(is_part) {
            Err("is not a valid sysctl name, such as net.core.somaxconn".into())
        } else if name.starts_with("net.") {
            Ok(SysctlNamespace::Network)
        } else if IPC_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            Ok(SysctlNamespace::Ipc)
        } else {
            Err(format!(
                "would affect the whole host; the allowed prefixes are net., {}",
                IPC_PREFIXES.join(", ")
            ))
        }
    }
}

/// Sets a sysctl in the namespaces of this process. [`SysctlNamespace::of`] must have accepted `name`.
pub fn set(name: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys").join(name.replace('.', "/"));
    let file = OpenOptions::new().write(true).open(path);
    file.and_then(|mut file| file.write_all(value.as_bytes()))
        .map_err(|e| io::Error::new(e.kind(), format!("sysctls: cannot set {name} to {value:?}: {e}")))
}
