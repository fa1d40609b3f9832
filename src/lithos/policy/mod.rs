//! Validates container files and processes files against the restrictions of their sandbox.
//!
//! `lithos_check`, `lithos_tree` and `lithos_knot` all apply these rules, so an invalid configuration does
//! not run even if `lithos_check` was skipped. This module performs no I/O.

mod addresses;
mod health;
mod ids;
mod image;
mod limits;
mod logs;
mod ports;
mod process;
mod secrets;
mod surge;
mod sysctls;
mod variables;
mod volumes;

use std::fmt;

use crate::lithos::config::{Container, ProcessEntry, Sandbox};
use crate::lithos::instance::{Effective, Instance, InstanceName, Variables};

pub use addresses::{Addresses, BridgeAddress};
pub use health::{advise, advise_declared, anybody_can_say, proves_nothing};
pub use ids::{effective_ids, kernel_map, maps, outside, Ids};
pub use image::check_image;
pub use limits::{ceilings, FILENO, MOST_FILENO};
pub use logs::OutputLogs;
pub use secrets::SECRETS_DIR;
pub use surge::two_on_one_directory;
pub use variables::check_declarations;
pub use volumes::{host_path, state_access};

/// A violation of a sandbox or container configuration rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// The configuration key or other item that violates the rule.
    pub object: String,
    /// A description of the problem and how to fix it.
    pub text: String,
}

impl Violation {
    pub fn new(object: impl Into<String>, text: impl Into<String>) -> Violation {
        Violation {
            object: object.into(),
            text: text.into(),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.object, self.text)
    }
}

/// Validates one instance against its sandbox and returns the container settings with template variables
/// substituted.
///
/// On failure, returns all violations.
pub fn check(
    sandbox: &Sandbox,
    container: &Container,
    instance: &Instance,
    name: &InstanceName,
) -> Result<Effective, Vec<Violation>> {
    let mut found = image::check_image(sandbox, instance);
    found.extend(process::check_name(name));
    found.extend(ids::check(sandbox, container));
    found.extend(process::check(container, instance));
    found.extend(health::check(container));
    found.extend(secrets::check(sandbox, container));
    found.extend(variables::check_values(sandbox, container, instance));
    found.extend(volumes::check(sandbox, container));
    found.extend(limits::check(sandbox, container));
    found.extend(sysctls::check(sandbox));
    found.extend(ports::check_address(sandbox, instance, name));
    let variables = Variables {
        declared: &container.variables,
        values: &instance.variables,
        name,
        config: &instance.config,
    };
    match Effective::of(container, &variables) {
        Ok(effective) => {
            found.extend(ports::check(sandbox, container, &effective));
            found.extend(health::check_port(&effective));
            found.extend(effective.host_name.as_deref().and_then(process::check_host_name));
            if found.is_empty() {
                return Ok(effective);
            }
        }
        Err(wrong) => found.extend(wrong.into_iter().map(split)),
    }
    found.sort();
    found.dedup();
    Err(found)
}

/// The maximum `instances` value of an entry in a processes file.
pub const MOST_INSTANCES: u32 = 10_000;

/// Rejects an entry with more than `MAX_INSTANCES` instances. No real service needs that many.
pub fn check_count(entry: &ProcessEntry) -> Option<Violation> {
    let text = || format!("{} exceeds the maximum of {MOST_INSTANCES}", entry.instances);
    (entry.instances > MOST_INSTANCES).then(|| Violation::new("instances", text()))
}

/// Checks the rules that concern all instances of `entry` together, such as a shared health check port.
pub fn check_entry(sandbox: &Sandbox, entry: &ProcessEntry, container: &Container) -> Vec<Violation> {
    health::check_shared(sandbox, entry, container)
        .into_iter()
        .collect()
}

/// Formats `violations` as one line, separated by semicolons.
pub fn joined(found: &[Violation]) -> String {
    let texts: Vec<String> = found.iter().map(ToString::to_string).collect();
    texts.join("; ")
}

/// Fails with a one-line message if there are any `violations`.
pub fn require(found: Vec<Violation>) -> Result<(), String> {
    match found.is_empty() {
        true => Ok(()),
        false => Err(joined(&found)),
    }
}

/// Parses a message of the form `KEY: TEXT` into a violation.
fn split(text: String) -> Violation {
    match text.split_once(": ") {
        Some((object, rest)) => Violation::new(object, rest),
        None => Violation::new("variables", text),
    }
}

#[cfg(test)]
mod tests;
