//! Rules for the declarations and values of template variables.

use super::process::{check_activation, check_host_name};
use super::Violation;
use crate::lithos::config::{is_within, Container, Sandbox, VariableType};
use crate::lithos::instance::{Instance, InstanceName, Variables};

/// The maximum size of an instance's JSON description.
///
/// `lithos_knot` receives the description in an environment variable. The kernel limits each variable to 128
/// KiB, including its name and terminator (`MAX_ARG_STRLEN` in execve(2)).
const LONGEST: usize = 128 * 1024 - 64;

/// Checks that every declared variable has a value of the declared type.
pub(super) fn check_values(sandbox: &Sandbox, container: &Container, instance: &Instance) -> Vec<Violation> {
    let mut found = check_activation(container);
    let size = instance.to_json().len();
    if size > LONGEST {
        let text = format!(
            "total {size} bytes, but the kernel can pass at most {LONGEST} to a program; move large values \
             into files in the image or a volume"
        );
        found.push(Violation::new("variables", text));
    }
    for (name, kind) in &container.variables {
        let object = format!("variables.{name}");
        match instance.variables.get(name) {
            None => found.push(Violation::new(object, "has no value in the processes file")),
            Some(value) => {
                let fault = fault(sandbox, kind, value);
                found.extend(fault.map(|why| Violation::new(object, format!("{value:?} {why}"))));
            }
        }
    }
    found
}

/// Validates a container file without a sandbox or variable values. Detects problems such as socket
/// activation conflicts and undeclared variables.
pub fn check_declarations(container: &Container) -> Vec<Violation> {
    let mut found = check_activation(container);
    found.extend(super::health::check(container));
    let values = container
        .variables
        .keys()
        .map(|k| (k.clone(), String::new()))
        .collect();
    let name = InstanceName::daemon("SANDBOX", "PROCESS", 0);
    let variables = Variables {
        declared: &container.variables,
        values: &values,
        name: &name,
        config: "",
    };
    let mut look = |key: String, text: &str| {
        let wrong = variables.substitute(text).err().unwrap_or_default();
        found.extend(wrong.into_iter().map(|why| Violation::new(key.clone(), why)));
    };
    for argument in &container.arguments {
        look("arguments".into(), argument);
    }
    for (name, value) in container.environ.iter().filter(|(_, v)| *v != "@{lithos:pid}") {
        look(format!("environ.{name}"), value);
    }
    for port in container.tcp_ports.keys() {
        look("tcp-ports".into(), port);
    }
    if let Some(name) = &container.host_name {
        look("host-name".into(), name);
    }
    let looked_at = [
        (
            "ready.tcp",
            container.ready.as_ref().and_then(|ready| ready.tcp.as_deref()),
        ),
        (
            "health.tcp",
            container.health.as_ref().and_then(|health| health.tcp.as_deref()),
        ),
    ];
    for (key, port) in looked_at {
        port.iter().for_each(|port| look(key.into(), port));
    }
    found.extend(super::health::check_declared(container));
    let fixed = container.host_name.as_deref().filter(|name| !name.contains("@{"));
    found.extend(fixed.and_then(check_host_name));
    found
}

/// Returns the reason why `value` is invalid for the type `kind`, or `None` if it is valid.
fn fault(sandbox: &Sandbox, kind: &VariableType, value: &str) -> Option<String> {
    match kind {
        VariableType::TcpPort(_) => port_fault(sandbox, value),
        VariableType::Choice(choices) if choices.iter().any(|c| c == value) => None,
        VariableType::Choice(choices) => Some(format!("is not one of {}", choices.join(", "))),
        VariableType::Name if value.chars().all(is_of_name) => None,
        VariableType::Name => Some("may contain only letters, digits, - and _".into()),
        VariableType::DottedName if is_dotted(value) => None,
        VariableType::DottedName => {
            Some("must be dot-separated names made of letters, digits, - and _".into())
        }
    }
}

fn port_fault(sandbox: &Sandbox, value: &str) -> Option<String> {
    let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
    let port = if digits { value.parse::<u16>().ok() } else { None };
    let Some(port) = port else {
        return Some("is not a port (0 to 65535)".into());
    };
    let free = sandbox.bridged_network.is_some() || is_within(&sandbox.allow_tcp_ports, port.into());
    (!free).then(|| "is not in `allow-tcp-ports` of the sandbox".into())
}

fn is_of_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_')
}

fn is_dotted(value: &str) -> bool {
    value.split('.').all(|part| {
        !part.is_empty() && part.chars().all(is_of_name) && !part.starts_with('-') && !part.ends_with('-')
    })
}
