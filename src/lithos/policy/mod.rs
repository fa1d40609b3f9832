//! Validates container files and processes files against the restrictions that the operator has set in the
//! application's sandbox file.
//!
//! `lithos_check`, `lithos_tree` and `lithos_knot` all apply these rules, so an invalid configuration does
//! not run even if `lithos_check` was skipped. This module performs no I/O.

mod addresses;
mod dependencies;
mod environ;
mod health;
mod hosts;
mod ids;
mod image;
mod limits;
mod logs;
mod ports;
mod process;
mod rlimits;
mod secrets;
mod surge;
mod sysctls;
mod variables;
mod volumes;

use std::fmt;

use crate::config::{ConfiguredProcess, ConfiguredProcessKind, LithosContainerConfig, SandboxConfig};
use crate::instance::{
    ContainerInstanceConfig, ContainerInstanceName, InstanceTemplateVariables, SubstitutedContainerConfig,
};

pub use addresses::{BridgeAddress, BridgeAddressRegistry};
pub use dependencies::check_dependencies;
pub use health::{declared_readiness_warning, is_in_private_volume, is_lithos_owned_port, readiness_warning};
pub use ids::{ContainerUidAndGid, check_account, effective_ids, id_maps, to_host_id, to_kernel_id_map};
pub use image::check_image;
pub use limits::{DEFAULT_HARD_FILENO_LIMIT, DEFAULT_SOFT_FILENO_LIMIT, effective_limits};
pub use logs::SandboxesByLogFile;
pub use rlimits::{EffectiveRlimit, effective_rlimits};
pub use secrets::SECRETS_DIR;
pub use surge::concurrent_writer_warning;
pub use variables::check_declarations;
pub use volumes::{host_path, state_dir_permissions};

/// A violation of a sandbox or container configuration rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SandboxPolicyViolation {
    /// The configuration key or other item that violates the rule.
    pub subject: String,
    /// A description of the problem and how to fix it.
    pub message: String,
}

impl SandboxPolicyViolation {
    pub fn new(subject: impl Into<String>, message: impl Into<String>) -> SandboxPolicyViolation {
        SandboxPolicyViolation {
            subject: subject.into(),
            message: message.into(),
        }
    }
}

impl fmt::Display for SandboxPolicyViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.message)
    }
}

/// Validates the configuration of one container instance against the restrictions in its sandbox file.
/// Returns the container's settings with template variables substituted.
///
/// On failure, returns all violations.
pub fn check(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    instance: &ContainerInstanceConfig,
    name: &ContainerInstanceName,
) -> Result<SubstitutedContainerConfig, Vec<SandboxPolicyViolation>> {
    let mut violations = image::check_image(sandbox, instance);
    violations.extend(process::check_name(name));
    violations.extend(ids::check(sandbox, container));
    violations.extend(process::check(container, instance));
    violations.extend(health::check(container));
    violations.extend(secrets::check(sandbox, container));
    violations.extend(environ::check(sandbox, instance));
    if container.writable_root && !sandbox.allow_exec_volumes {
        let text = "needs `allow-exec-volumes: true` in the sandbox, because the container can then run files that it has written";
        violations.push(SandboxPolicyViolation::new("writable-root", text));
    }
    if container.pid1 && container.restart_process_only {
        let text = "cannot be used together with restart-process-only; remove one of them";
        violations.push(SandboxPolicyViolation::new("pid1", text));
    }
    if container.max_restarts.is_some() && container.restart_process_only {
        let text = "cannot be used together with restart-process-only; remove one of them";
        violations.push(SandboxPolicyViolation::new("max-restarts", text));
    }
    violations.extend(variables::check_values(sandbox, container, instance));
    violations.extend(volumes::check(sandbox, container));
    violations.extend(limits::check(sandbox, container));
    violations.extend(rlimits::check(sandbox, container));
    violations.extend(hosts::check(container));
    violations.extend(sysctls::check(sandbox, container));
    violations.extend(ports::check_address(sandbox, instance, name));
    let variables = InstanceTemplateVariables::new(container, instance, name);
    match SubstitutedContainerConfig::resolve(container, &variables) {
        Ok(mut effective) => {
            effective.environ.extend(instance.environ.clone());
            violations.extend(ports::check(sandbox, container, &effective));
            violations.extend(health::check_port(&effective));
            violations.extend(health::check_http_ports(sandbox, &effective));
            violations.extend(effective.host_name.as_deref().and_then(process::check_host_name));
            if violations.is_empty() {
                return Ok(effective);
            }
        }
        Err(errors) => violations.extend(errors.into_iter().map(parse_violation)),
    }
    violations.sort();
    violations.dedup();
    Err(violations)
}

/// The maximum `instances` value of an entry in a processes file.
pub const MAX_INSTANCES: u32 = 10_000;

/// Rejects an entry with more than `MAX_INSTANCES` instances. No real service needs that many. A job has
/// at most one instance.
pub fn check_instance_count(entry: &ConfiguredProcess) -> Option<SandboxPolicyViolation> {
    if entry.kind == ConfiguredProcessKind::Job && (entry.instances > 1 || entry.max_surge > 0) {
        let text = "a job runs in one container; remove `instances` and `max-surge`";
        return Some(SandboxPolicyViolation::new("instances", text));
    }
    let text = || format!("{} exceeds the maximum of {MAX_INSTANCES}", entry.instances);
    (entry.instances > MAX_INSTANCES).then(|| SandboxPolicyViolation::new("instances", text()))
}

/// Checks the rules that concern all instances of `entry` together, such as a shared health check port.
pub fn check_entry(
    sandbox: &SandboxConfig,
    entry: &ConfiguredProcess,
    container: &LithosContainerConfig,
) -> Vec<SandboxPolicyViolation> {
    health::check_shared_port(sandbox, entry, container)
        .into_iter()
        .collect()
}

/// Formats `violations` as one line, separated by semicolons.
pub fn join_violations(violations: &[SandboxPolicyViolation]) -> String {
    let texts: Vec<String> = violations.iter().map(ToString::to_string).collect();
    texts.join("; ")
}

/// Fails with a one-line message if there are any `violations`.
pub fn ensure_no_violations(violations: Vec<SandboxPolicyViolation>) -> Result<(), String> {
    if violations.is_empty() {
        Ok(())
    } else {
        Err(join_violations(&violations))
    }
}

/// Parses a message of the form `KEY: TEXT` into a violation.
fn parse_violation(text: String) -> SandboxPolicyViolation {
    match text.split_once(": ") {
        Some((object, rest)) => SandboxPolicyViolation::new(object, rest),
        None => SandboxPolicyViolation::new("variables", text),
    }
}

#[cfg(test)]
mod tests;
