//! Validation rules for the names that a container file adds to `/etc/hosts` and `/etc/resolv.conf`.

use super::SandboxPolicyViolation;
use crate::config::LithosContainerConfig;

pub(super) fn check(container: &LithosContainerConfig) -> Vec<SandboxPolicyViolation> {
    let is_valid = |name: &str| !name.is_empty() && name.bytes().all(|b| b.is_ascii_graphic() && b != b'#');
    let (hosts, resolver) = (&container.hosts_file, &container.resolv_conf);
    let names = hosts.aliases.keys().chain(hosts.extra.keys());
    let words = resolver.search.iter().chain(&resolver.options);
    names
        .map(|name| ("hosts-file", "a hostname", name))
        .chain(words.map(|word| ("resolv-conf", "a domain or an option", word)))
        .filter(|(_, _, word)| !is_valid(word))
        .map(|(key, kind, word)| {
            let text = format!("{word:?} is not {kind}; use ASCII characters other than spaces and `#`");
            SandboxPolicyViolation::new(key, text)
        })
        .collect()
}
