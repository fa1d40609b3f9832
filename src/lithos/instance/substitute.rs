//! Substitutes `@{name}` template variables in arguments, environment variables and ports.
//!
//! There is no escape syntax. An `@{` without a closing brace is left unchanged.

use std::collections::BTreeMap;

use super::{ContainerInstanceConfig, ContainerInstanceName, SecretVariables};
use crate::config::{LithosContainerConfig, TemplateVariableType};

/// Limits the substituted text of a container. An image could otherwise exhaust the host's memory by repeating
/// a large value.
pub(super) const MAX_SUBSTITUTED_BYTES: usize = 8 << 20;
pub(super) const TOO_LARGE: &str =
    "the container file exceeds 8 MiB after substitution; use large values less often";

/// The template variables available to one container instance.
#[derive(Clone, Copy)]
pub struct InstanceTemplateVariables<'a> {
    /// The variables that the container file declares.
    pub declared: &'a BTreeMap<String, TemplateVariableType>,
    /// The values from the processes file.
    pub values: &'a BTreeMap<String, String>,
    /// The container name, which is the value of the predefined template variable `lithos:name`.
    pub name: &'a ContainerInstanceName,
    /// The path of the container's configuration file, which is the value of the predefined template variable
    /// `lithos:config_filename`.
    pub config: &'a str,
    pub secrets: SecretVariables<'a>,
}

impl<'a> InstanceTemplateVariables<'a> {
    /// Returns the variables of `instance`, with its secrets still encrypted.
    pub fn new(
        container: &'a LithosContainerConfig,
        instance: &'a ContainerInstanceConfig,
        name: &'a ContainerInstanceName,
    ) -> Self {
        InstanceTemplateVariables {
            declared: &container.variables,
            values: &instance.variables,
            name,
            config: &instance.config,
            secrets: SecretVariables::Encrypted(&instance.secret_variables),
        }
    }

    pub fn with_secrets(self, secrets: SecretVariables<'a>) -> Self {
        InstanceTemplateVariables { secrets, ..self }
    }

    /// Returns `text` with every `@{name}` replaced by its value.
    ///
    /// On failure, returns one message per invalid reference. The messages do not include a file location.
    pub fn substitute(&self, text: &str) -> Result<String, Vec<String>> {
        let (mut out, mut errors) = (String::new(), Vec::new());
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("@{") {
            let Some((name, tail)) = after.split_once('}') else {
                break;
            };
            out.push_str(before);
            match self.value(name.trim()) {
                Ok(value) => out.push_str(&value),
                Err(reason) => errors.push(reason),
            }
            if out.len() > MAX_SUBSTITUTED_BYTES {
                return Err(vec![TOO_LARGE.into()]);
            }
            rest = tail;
        }
        out.push_str(rest);
        if errors.is_empty() { Ok(out) } else { Err(errors) }
    }

    /// Looks up a variable. Undeclared variables are errors, and the predefined `lithos:` names cannot be
    /// overridden.
    fn value(&self, name: &str) -> Result<String, String> {
        if let Some(secret) = self.secrets.value(name) {
            return secret;
        }
        match name {
            "lithos:name" => Ok(self.name.to_string()),
            "lithos:config_filename" => Ok(self.config.to_string()),
            "lithos:default_host_name" => Ok(super::host_name::default_host_name(&self.name.to_string())),
            "lithos:at" => Ok("@".into()),
            "lithos:pid" => {
                Err("@{lithos:pid} can only be used as the entire value of an environment variable".into())
            }
            _ if name.starts_with("lithos:") => Err(format!(
                "unknown variable @{{{name}}}; the predefined variables are lithos:name, \
                 lithos:config_filename, lithos:default_host_name, lithos:at and lithos:pid"
            )),
            _ if !self.declared.contains_key(name) => Err(format!(
                "variable @{{{name}}} is not declared in `variables` of the container file"
            )),
            _ => self.values.get(name).cloned().ok_or_else(|| {
                format!(
                    "variable @{{{name}}} has no value in the processes file; set it \
                    there under `variables` of this process"
                )
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn substitute(text: &str) -> Result<String, Vec<String>> {
        let declared = BTreeMap::from([
            ("a".to_string(), TemplateVariableType::Name),
            ("b".to_string(), TemplateVariableType::Name),
        ]);
        let pair = |k: &str, v: &str| (k.to_string(), v.to_string());
        let values = BTreeMap::from([pair("a", "1@{a}"), pair("c", "2"), pair("lithos:name", "evil")]);
        let name = ContainerInstanceName::daemon("s", "p", 3);
        let variables = InstanceTemplateVariables {
            declared: &declared,
            values: &values,
            name: &name,
            config: "/c.yaml",
            secrets: SecretVariables::Forbidden,
        };
        variables.substitute(text)
    }

    #[test]
    fn substitution_is_not_recursive() {
        assert_eq!(substitute("@{lithos:at}{a}").unwrap(), "@{a}");
        let done = substitute("x@{a}y@{ lithos:name }@{lithos:config_filename}@{open").unwrap();
        assert_eq!(done, "x1@{a}ys/p.3/c.yaml@{open");
    }

    #[test]
    fn reports_every_invalid_reference() {
        let errors = substitute("@{c} @{b} @{lithos:pid} @{lithos:x} @{a}").unwrap_err();
        assert_eq!(errors.len(), 4);
        assert!(
            errors[0].contains("not declared") && errors[1].contains("no value"),
            "{errors:?}"
        );
    }
}
