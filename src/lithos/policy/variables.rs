//! Rules for the declarations and values of template variables.

use super::SandboxPolicyViolation;
use super::process::{check_activation, check_host_name};
use crate::config::{LithosContainerConfig, SandboxConfig, TemplateVariableType, is_within};
use crate::instance::{
    ContainerInstanceConfig, ContainerInstanceName, InstanceTemplateVariables, SecretVariables,
};

/// The maximum size of the JSON configuration of a container instance, including its template variable
/// values.
///
/// `lithos_knot` receives this JSON in an environment variable. The kernel limits each variable to 128 KiB,
/// including its name and terminator (`MAX_ARG_STRLEN` in execve(2)).
const MAX_INSTANCE_JSON_BYTES: usize = 128 * 1024 - 64;

/// Checks that every declared variable has a value of the declared type.
pub(super) fn check_values(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    instance: &ContainerInstanceConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = check_activation(container);
    let size = instance.to_json().len();
    if size > MAX_INSTANCE_JSON_BYTES {
        let text = format!(
            "total {size} bytes, but the kernel can pass at most {MAX_INSTANCE_JSON_BYTES} to a program; move large values \
             into files in the image or a volume"
        );
        violations.push(SandboxPolicyViolation::new("variables", text));
    }
    for (name, kind) in &container.variables {
        let object = format!("variables.{name}");
        match instance.variables.get(name) {
            None => violations.push(SandboxPolicyViolation::new(
                object,
                "has no value in the processes file; set it there under `variables`",
            )),
            Some(value) => {
                let error = value_error(sandbox, kind, value);
                violations.extend(
                    error.map(|reason| SandboxPolicyViolation::new(object, format!("{value:?} {reason}"))),
                );
            }
        }
    }
    violations
}

/// Validates a container's configuration file on its own, without a sandbox file or values for its template
/// variables. Detects problems such as socket activation conflicts and undeclared variables.
pub fn check_declarations(container: &LithosContainerConfig) -> Vec<SandboxPolicyViolation> {
    let mut violations = check_activation(container);
    violations.extend(super::health::check(container));
    violations.extend(super::process::check_ready(container));
    let values = container
        .variables
        .keys()
        .map(|k| (k.clone(), String::new()))
        .collect();
    let name = ContainerInstanceName::daemon("SANDBOX", "PROCESS", 0);
    let variables = InstanceTemplateVariables {
        declared: &container.variables,
        values: &values,
        name: &name,
        config: "",
        secrets: SecretVariables::Unchecked,
    };
    let mut check_template = |key: String, text: &str| {
        let errors = variables.substitute(text).err().unwrap_or_default();
        violations.extend(
            errors
                .into_iter()
                .map(|reason| SandboxPolicyViolation::new(key.clone(), reason)),
        );
    };
    for argument in &container.arguments {
        check_template("arguments".into(), argument);
    }
    for (name, value) in container.environ.iter().filter(|(_, v)| *v != "@{lithos:pid}") {
        check_template(format!("environ.{name}"), value);
    }
    for (point, mut volume) in container.volumes.clone() {
        for text in volume.file_templates_mut() {
            check_template(format!("volumes.{}", point.display()), text);
        }
    }
    for port in container.tcp_ports.keys() {
        check_template("tcp-ports".into(), port);
    }
    for (section, probe) in container.probes() {
        probe
            .tcp
            .iter()
            .for_each(|port| check_template(format!("{section}.tcp"), port));
        probe
            .http
            .iter()
            .for_each(|target| check_template(format!("{section}.http"), target));
        for word in probe.command.iter().flatten() {
            check_template(format!("{section}.command"), word);
        }
    }
    if let Some(name) = &container.host_name {
        check_template("host-name".into(), name);
    }
    violations.extend(super::health::check_declared_liveness_port(container));
    let fixed = container.host_name.as_deref().filter(|name| !name.contains("@{"));
    violations.extend(fixed.and_then(check_host_name));
    violations
}

/// Returns the reason why `value` is invalid for the type `kind`, or `None` if it is valid.
fn value_error(sandbox: &SandboxConfig, kind: &TemplateVariableType, value: &str) -> Option<String> {
    match kind {
        TemplateVariableType::TcpPort(_) => port_error(sandbox, value),
        TemplateVariableType::Choice(choices) if choices.iter().any(|c| c == value) => None,
        TemplateVariableType::Choice(choices) => Some(format!("is not one of {}", choices.join(", "))),
        TemplateVariableType::Name if value.chars().all(is_name_char) => None,
        TemplateVariableType::Name => Some("may contain only letters, digits, - and _".into()),
        TemplateVariableType::DottedName if is_dotted_name(value) => None,
        TemplateVariableType::DottedName => {
            Some("must be dot-separated names made of letters, digits, - and _".into())
        }
    }
}

fn port_error(sandbox: &SandboxConfig, value: &str) -> Option<String> {
    let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
    let port = if digits { value.parse::<u16>().ok() } else { None };
    let Some(port) = port else {
        return Some("is not a port (0 to 65535)".into());
    };
    let is_allowed = sandbox.bridged_network.is_some() || is_within(&sandbox.allow_tcp_ports, port.into());
    (!is_allowed).then(|| {
        "is not in `allow-tcp-ports` of the sandbox; use an allowed port, or add this one in the sandbox \
         file"
            .into()
    })
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
}

fn is_dotted_name(value: &str) -> bool {
    value.split('.').all(|part| {
        !part.is_empty() && part.chars().all(is_name_char) && !part.starts_with('-') && !part.ends_with('-')
    })
}
