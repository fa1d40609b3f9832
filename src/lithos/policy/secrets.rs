//! Validation rules for secrets. The sandbox file must name a private key for decrypting them, and the names
//! of secret files must not escape the container's secrets directory.

use std::path::Path;

use super::SandboxPolicyViolation;
use crate::config::{LithosContainerConfig, SandboxConfig};

/// The directory inside a container where secret files are mounted.
pub const SECRETS_DIR: &str = "/run/secrets";

/// The maximum file name length on common file systems.
const MAX_FILE_NAME_BYTES: usize = 255;

pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let in_file = container.secret_environ_file.is_some();
    let encrypted = !container.secret_environ.is_empty();
    if encrypted && in_file {
        let text = "cannot be used together with secret-environ-file; remove one of them";
        violations.push(SandboxPolicyViolation::new("secret-environ", text));
    }
    let secret_settings = [
        ("secret-environ", encrypted || in_file),
        ("secret-files", !container.secret_files.is_empty()),
    ];
    if sandbox.secrets_private_key.is_none() {
        let secret_settings = secret_settings.iter().filter(|(_, is_used)| *is_used);
        violations.extend(
            secret_settings.map(|(key, _)| {
                SandboxPolicyViolation::new(*key, "needs `secrets-private-key` in the sandbox")
            }),
        );
    }
    violations.extend(container.secret_files.keys().filter_map(|name| check_name(name)));
    violations.extend(check_volume_conflicts(container));
    violations
}

fn check_name(name: &str) -> Option<SandboxPolicyViolation> {
    let fits = !matches!(name, "" | "." | "..")
        && name.len() <= MAX_FILE_NAME_BYTES
        && !name.contains(|c: char| c == '/' || c.is_control());
    let text = format!(
        "is not a valid file name: use at most {MAX_FILE_NAME_BYTES} bytes, and no `/` or control characters"
    );
    (!fits).then(|| SandboxPolicyViolation::new(format!("secret-files.{}", name.escape_debug()), text))
}

/// Rejects volumes that overlap `SECRETS_DIR`.
///
/// A volume on a parent directory of `SECRETS_DIR` would hide the directory in the image on which the secrets
/// are mounted. A volume below `SECRETS_DIR` would have no directory to be mounted on.
fn check_volume_conflicts(container: &LithosContainerConfig) -> Vec<SandboxPolicyViolation> {
    if container.secret_files.is_empty() {
        return Vec::new();
    }
    let dir = Path::new(SECRETS_DIR);
    let conflicts = |target: &&std::path::PathBuf| dir.starts_with(target) || target.starts_with(dir);
    let volumes = container.volumes.keys().filter(conflicts);
    volumes
        .map(|target| {
            let text =
                format!("conflicts with `secret-files`, which are mounted in {SECRETS_DIR}; choose another mount point");
            SandboxPolicyViolation::new(format!("volumes.{}", target.display()), text)
        })
        .collect()
}
