//! Validation rules for the environment variables and secrets that an entry of the processes file sets.

use super::SandboxPolicyViolation;
use crate::config::SandboxConfig;
use crate::instance::{ContainerInstanceConfig, is_secret_id};

/// The variables reach `lithos_knot` as one JSON string, which execve(2) limits to 128 KiB.
const MAX_INSTANCE_JSON_BYTES: usize = 120 << 10;

pub(super) fn check(
    sandbox: &SandboxConfig,
    instance: &ContainerInstanceConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    for (key, variables, is_encrypted) in [
        ("environ", &instance.environ, false),
        ("secret-environ", &instance.secret_environ, true),
        ("secret-variables", &instance.secret_variables, true),
    ] {
        if variables.is_empty() {
            continue;
        }
        // Variables such as `LD_PRELOAD` change which code runs, so the operator has to allow them.
        if !sandbox.allow_environ {
            violations.push(SandboxPolicyViolation::new(
                key,
                "needs `allow-environ: true` in the sandbox",
            ));
        }
        if is_encrypted && sandbox.secrets_private_key.is_none() {
            violations.push(SandboxPolicyViolation::new(
                key,
                "needs `secrets-private-key` in the sandbox",
            ));
        }
        if instance.to_json().len() > MAX_INSTANCE_JSON_BYTES {
            let text = "the entry is larger than 120 KiB; move large values into files";
            violations.push(SandboxPolicyViolation::new(key, text));
        }
        for (name, value) in variables {
            if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') {
                let text =
                    "is not a valid environment variable; remove any `=` from the name and any NUL byte";
                violations.push(SandboxPolicyViolation::new(
                    format!("{key}.{}", name.escape_debug()),
                    text,
                ));
            }
        }
    }
    for id in instance.secret_variables.keys().filter(|id| !is_secret_id(id)) {
        let text = format!("{id:?} is not a valid ID; use only letters, digits, `_`, `.` and `-`");
        violations.push(SandboxPolicyViolation::new("secret-variables", text));
    }
    violations
}
