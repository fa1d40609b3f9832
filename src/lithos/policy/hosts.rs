//! Validation rules for the names that a container file adds to `/etc/hosts`.

use super::SandboxPolicyViolation;
use crate::config::container::HostsFileOptions;

pub(super) fn check(options: &HostsFileOptions) -> Vec<SandboxPolicyViolation> {
    let is_valid = |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic() && b != b'#');
    let names = options.aliases.keys().chain(options.extra.keys());
    names
        .filter(|name| !is_valid(name))
        .map(|name| {
            let text = format!("{name:?} is not a hostname; use ASCII characters other than spaces and `#`");
            SandboxPolicyViolation::new("hosts-file", text)
        })
        .collect()
}
