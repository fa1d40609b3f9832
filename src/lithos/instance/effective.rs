//! Computes the effective settings of a container file by substituting its template variables.

use std::collections::BTreeMap;

use super::Variables;
use crate::lithos::config::container::PortVariable;
use crate::lithos::config::{Container, TcpPort, VariableType};

/// First file descriptor used for socket activation. See sd_listen_fds(3).
const FIRST_FD: u16 = 3;
/// Placeholder for the process's PID inside the container.
const PID: &str = "@{lithos:pid}";

/// A listening TCP socket that is passed to a container's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    pub port: u16,
    /// The socket options and the file descriptor number in the process.
    pub socket: TcpPort,
}

/// The settings of a container file that can contain template variables, after substitution.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effective {
    /// Command-line arguments, excluding `argv[0]`.
    pub arguments: Vec<String>,
    /// Environment variables, excluding the ones that lithos adds to describe the container.
    pub environ: BTreeMap<String, String>,
    /// Names of the environment variables that are set to the process's PID inside the container.
    pub pid_variables: Vec<String>,
    /// Listening sockets to pass to the process.
    pub listeners: Vec<Listener>,
    /// The value of `host-name`, if set.
    pub host_name: Option<String>,
    /// Port of the TCP readiness check (`ready.tcp`).
    pub ready_port: Option<u16>,
    /// Port of the TCP liveness check (`health.tcp`).
    pub health_port: Option<u16>,
}

/// Returns the template variables that use socket activation, sorted by name, with their file descriptors.
/// Descriptors start at 3.
pub fn activated(declared: &BTreeMap<String, VariableType>) -> Vec<(&str, u16)> {
    let wanted =
        |kind: &VariableType| matches!(kind, VariableType::TcpPort(PortVariable { activation: Some(_) }));
    let names = declared
        .iter()
        .filter(|(_, kind)| wanted(kind))
        .map(|(name, _)| name.as_str());
    names.zip(FIRST_FD..).collect()
}

impl Effective {
    /// Substitutes `variables` in every setting of `container` that supports them.
    ///
    /// On failure, returns all errors, each prefixed with its key.
    pub fn of(container: &Container, variables: &Variables<'_>) -> Result<Effective, Vec<String>> {
        let mut work = Work {
            variables,
            wrong: Vec::new(),
        };
        let mut effective = Effective {
            arguments: container
                .arguments
                .iter()
                .map(|a| work.text("arguments", a))
                .collect(),
            ..Effective::default()
        };
        for (name, value) in &container.environ {
            match value == PID {
                true => effective.pid_variables.push(name.clone()),
                false => {
                    let value = work.text(&format!("environ.{name}"), value);
                    effective.environ.insert(name.clone(), value);
                }
            }
        }
        for (key, socket) in &container.tcp_ports {
            let socket = socket.clone();
            let port = work.port("tcp-ports", key);
            effective
                .listeners
                .extend(port.map(|port| Listener { port, socket }));
        }
        effective.host_name = container
            .host_name
            .as_ref()
            .map(|name| work.text("host-name", name));
        let ready = container.ready.as_ref().and_then(|r| r.tcp.as_deref());
        effective.ready_port = ready.and_then(|port| work.port("ready.tcp", port));
        let health = container.health.as_ref().and_then(|h| h.tcp.as_deref());
        effective.health_port = health.and_then(|port| work.port("health.tcp", port));
        activate(&mut effective, container, &mut work);
        match work.wrong.is_empty() {
            true => Ok(effective),
            false => Err(work.wrong),
        }
    }
}

/// Adds the sockets and environment variables of sd_listen_fds(3) if any template variable uses socket
/// activation.
fn activate(effective: &mut Effective, container: &Container, work: &mut Work<'_>) {
    let activated = activated(&container.variables);
    if activated.is_empty() {
        return;
    }
    let names: Vec<&str> = activated.iter().map(|(name, _)| *name).collect();
    let mut add = |name: &str, value: String| effective.environ.insert(name.into(), value);
    add("LISTEN_FDS", names.len().to_string());
    add("LISTEN_FDNAMES", names.join(":"));
    effective.pid_variables.push("LISTEN_PID".into());
    for (name, fd) in activated {
        let socket = TcpPort::activated(fd);
        let port = work.port(&format!("variables.{name}"), &format!("@{{{name}}}"));
        effective
            .listeners
            .extend(port.map(|port| Listener { port, socket }));
    }
}

struct Work<'a> {
    variables: &'a Variables<'a>,
    wrong: Vec<String>,
}

impl Work<'_> {
    fn text(&mut self, key: &str, text: &str) -> String {
        self.variables.substitute(text).unwrap_or_else(|wrong| {
            self.wrong.extend(wrong.iter().map(|why| format!("{key}: {why}")));
            String::new()
        })
    }

    fn port(&mut self, key: &str, text: &str) -> Option<u16> {
        let before = self.wrong.len();
        let value = self.text(key, text);
        if self.wrong.len() > before {
            return None;
        }
        let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
        let port = if digits { value.parse().ok() } else { None };
        if port.is_none() {
            self.wrong
                .push(format!("{key}: {value:?} is not a port (0 to 65535)"));
        }
        port
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::config::parse;
    use crate::lithos::instance::InstanceName;

    fn effective(file: &str, values: &[(&str, &str)]) -> Result<Effective, Vec<String>> {
        let text = format!("executable: /bin/x\n{file}");
        let container: Container = parse("c", text.as_bytes()).unwrap();
        let values = values
            .iter()
            .map(|(k, v)| (k.to_string(), v.to_string()))
            .collect();
        let name = InstanceName::daemon("app", "web", 0);
        Effective::of(
            &container,
            &Variables {
                declared: &container.variables,
                values: &values,
                name: &name,
                config: "/c",
            },
        )
    }

    #[test]
    fn sockets_are_activated_in_the_order_of_names() {
        let file =
            "variables: {b_port: !TcpPort {activation: systemd}, a_port: !TcpPort {activation: systemd}}";
        let e = effective(file, &[("a_port", "81"), ("b_port", "82")]).unwrap();
        let sockets: Vec<_> = e.listeners.iter().map(|l| (l.port, l.socket.fd)).collect();
        assert_eq!(sockets, [(81, 3), (82, 4)]);
        assert_eq!(
            (
                e.environ["LISTEN_FDS"].as_str(),
                e.environ["LISTEN_FDNAMES"].as_str()
            ),
            ("2", "a_port:b_port")
        );
        assert_eq!(e.pid_variables, ["LISTEN_PID"]);
    }

    #[test]
    fn the_process_id_is_a_whole_value() {
        let e = effective("environ: {P: \"@{lithos:pid}\", N: \"@{lithos:name}\"}", &[]).unwrap();
        assert_eq!(
            (e.pid_variables, e.environ["N"].as_str()),
            (vec!["P".to_string()], "app/web.0")
        );
        let wrong = effective("environ: {P: \"pid @{lithos:pid}\"}", &[]).unwrap_err();
        assert!(wrong[0].starts_with("environ.P: "), "{wrong:?}");
    }

    #[test]
    fn ports_are_checked_after_substitution() {
        let file = "variables: {p: !TcpPort}\ntcp-ports: {\"@{p}\": {fd: 5}}";
        let port = |value| effective(file, &[("p", value)]).map(|e| e.listeners[0].port);
        assert_eq!(port("17001"), Ok(17001));
        assert!(port("70000").is_err() && port("x").is_err() && port("+5").is_err());
    }
}
