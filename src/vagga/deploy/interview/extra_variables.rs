//! Asks which services get a variable that only production has.

use super::DeploymentInterview;
use super::prompt::{self, NoAnswer};

/// The answer that gives a variable to no service.
const NO_SERVICE: &str = "-";

impl DeploymentInterview<'_> {
    pub(super) fn store_receivers(&self, name: &str, receivers: &[String]) -> Result<(), NoAnswer> {
        self.edit(|config| {
            for service in receivers {
                let names = config.extra_variables.entry(service.clone()).or_default();
                if !names.iter().any(|other| other == name) {
                    names.push(name.into());
                }
            }
        })
    }
}

/// Asks which of `services` get the variable `name`. The result is empty if the user rejects the variable.
pub(super) fn read_receivers(
    name: &str,
    suggestion: Option<&str>,
    services: &[String],
) -> Result<Vec<String>, NoAnswer> {
    if let Some(suggestion) = suggestion {
        common::report!("Did you mean {suggestion}?");
    }
    let default = match services {
        [only] if suggestion.is_none() => Some(only.as_str()),
        _ => None,
    };
    let choices = services.join(", ");
    let label = format!("Services that get {name} ({choices}), or {NO_SERVICE} for none");
    prompt::read(&label, default, |line| {
        let names = Vec::from_iter(
            line.split([' ', ','])
                .filter(|word| !word.is_empty())
                .map(String::from),
        );
        if line == NO_SERVICE {
            Ok(Vec::new())
        } else if !names.is_empty() && names.iter().all(|name| services.contains(name)) {
            Ok(names)
        } else {
            Err(format!("enter one or more of {choices}, or {NO_SERVICE}"))
        }
    })
}
