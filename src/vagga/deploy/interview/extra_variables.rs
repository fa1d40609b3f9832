//! Asks which services get a variable that only production has.

use std::collections::BTreeSet;

use common::config::suggest;

use super::DeploymentInterview;
use super::prompt::{self, NoAnswer};
use crate::known_programs::credential_names::{accepts_random_value, has_part, is_credential, is_login};
use crate::plan::question::{SecretPolicy, SecretRequest};
use crate::plan::values::production_values::ValuesByName;

/// The answer that gives a variable to no service.
const NO_SERVICE: &str = "-";
const PLACEHOLDER_PARTS: &str = "CHANGEME CHANGE-ME CHANGE_ME EXAMPLE INSECURE PLACEHOLDER REPLACE TODO XXX";

impl DeploymentInterview<'_> {
    /// Reads `NAME=VALUE` lines until an empty one, and returns the values whose name is `known`.
    ///
    /// Any other variable is stored at once, with its services.
    pub(super) fn read_settings(
        &mut self,
        known: &BTreeSet<String>,
        services: &[String],
    ) -> Result<ValuesByName, NoAnswer> {
        let mut values = ValuesByName::new();
        while let Some((name, value)) = prompt::read_assignment()? {
            if known.contains(&name) {
                values.insert(name, value);
            } else if services.is_empty() {
                common::report!("{name} was not saved, because no service uses it; check its spelling");
            } else {
                common::report!("No service defines {name}.");
                let suggestion = suggest::closest(&name, known.iter().map(String::as_str));
                self.add_extra_variable(&name, &value, suggestion, services)?;
            }
        }
        Ok(values)
    }

    fn add_extra_variable(
        &mut self,
        name: &str,
        value: &str,
        suggestion: Option<&str>,
        services: &[String],
    ) -> Result<(), NoAnswer> {
        let receivers = read_receivers(name, suggestion, services)?;
        if receivers.is_empty() {
            common::report!("{name} was not saved.");
            return Ok(());
        }
        if is_credential(name, value) && is_placeholder(value) {
            common::report!("{name} needs a production secret.");
            let policy = match accepts_random_value(name, "") {
                true if is_login(name) => SecretPolicy::Login,
                true => SecretPolicy::Random,
                false => SecretPolicy::Unknown,
            };
            let secret = self.choose_secret(
                &SecretRequest {
                    names: vec![name.into()],
                    current: Some(value.into()),
                    policy,
                },
                "",
            )?;
            let (is_empty, values) = (secret.is_empty(), ValuesByName::from([(name.into(), secret)]));
            match is_empty {
                true => self.store_variables(values, &ValuesByName::new())?,
                false => self.store_variables(ValuesByName::new(), &values)?,
            }
        } else {
            self.store_settings([(name.into(), value.into())].into())?;
        }
        self.store_receivers(name, &receivers)
    }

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

fn is_placeholder(value: &str) -> bool {
    value.is_empty()
        || value.starts_with('<') && value.ends_with('>')
        || ["secret", "password"].contains(&value.to_lowercase().as_str())
        || has_part(value, PLACEHOLDER_PARTS)
}
