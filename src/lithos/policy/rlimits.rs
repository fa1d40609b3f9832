//! Rules for the `rlimits` of a container file.

use std::fmt;

use common::container::rlimit::to_kernel_value;
use nix::sys::resource::{RLIM_INFINITY, Resource};

use super::SandboxPolicyViolation;
use crate::config::rlimits::RESOURCES;
use crate::config::{LithosContainerConfig, SandboxConfig};

/// Limits that may exceed those of lithos itself without `max-rlimits`. Others, such as `rtprio`, would let an
/// image starve the host. Locked memory still counts against the container's memory limit.
const RAISABLE: [Resource; 3] = [
    Resource::RLIMIT_NOFILE,
    Resource::RLIMIT_CORE,
    Resource::RLIMIT_MEMLOCK,
];

/// An entry of `rlimits`, lowered to the sandbox's maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveRlimit {
    pub name: &'static str,
    pub resource: Resource,
    pub soft: u64,
    pub hard: u64,
    /// Whether the limit may exceed the hard limit that lithos has inherited.
    pub may_raise: bool,
}

impl fmt::Display for EffectiveRlimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [soft, hard] = [self.soft, self.hard].map(|value| match value {
            RLIM_INFINITY => "unlimited".to_string(),
            value => value.to_string(),
        });
        write!(f, "rlimit {} soft={soft} hard={hard}", self.name)
    }
}

pub fn effective_rlimits(sandbox: &SandboxConfig, container: &LithosContainerConfig) -> Vec<EffectiveRlimit> {
    let effective = |(name, resource): (&'static str, Resource)| {
        let requested = container.rlimits.get(name)?;
        let listed_max = sandbox.max_rlimits.get(name).copied().map(to_kernel_value);
        let dedicated_max = match resource {
            Resource::RLIMIT_NOFILE => sandbox.max_fileno,
            Resource::RLIMIT_CORE => sandbox.max_core,
            _ => None,
        };
        let hard = listed_max
            .into_iter()
            .chain(dedicated_max)
            .fold(to_kernel_value(requested.hard), u64::min);
        Some(EffectiveRlimit {
            name,
            resource,
            soft: to_kernel_value(requested.soft).min(hard),
            hard,
            may_raise: listed_max.is_some() || RAISABLE.contains(&resource),
        })
    };
    RESOURCES.into_iter().filter_map(effective).collect()
}

pub(super) fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let known = RESOURCES.map(|(name, _)| name);
    let requested = container.rlimits.keys().map(|name| ("rlimits", name));
    for (key, name) in requested.chain(sandbox.max_rlimits.keys().map(|name| ("max-rlimits", name))) {
        if !known.contains(&name.as_str()) {
            let text = format!("unknown limit {name:?}; use one of {}", known.join(", "));
            violations.push(SandboxPolicyViolation::new(key, text));
        }
    }
    for (name, limit) in &container.rlimits {
        let text = match name.as_str() {
            "nofile" if container.fileno_limit.is_some() => "conflicts with fileno-limit; remove one of them",
            "core" if container.core_limit.is_some() => "conflicts with core-limit; remove one of them",
            _ if to_kernel_value(limit.soft) > to_kernel_value(limit.hard) => {
                "`soft` exceeds `hard`; lower `soft`"
            }
            _ => continue,
        };
        violations.push(SandboxPolicyViolation::new(
            format!("rlimits.{}", name.escape_debug()),
            text,
        ));
    }
    violations
}
