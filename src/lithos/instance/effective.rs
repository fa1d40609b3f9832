//! Computes the effective settings of a container by substituting the template variables in its configuration
//! file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::daemon::http_check::HttpCheckTarget;
use common::lithos_config::hook::ServiceHook;
use sys::listen::TcpListenOptions;

use super::substitute::{MAX_SUBSTITUTED_BYTES, TOO_LARGE};
use super::{InstanceTemplateVariables, SecretVariables};
use crate::config::container::{PortVariableOptions, ProbeConfig};
use crate::config::{LithosContainerConfig, LithosVolumeConfig, TcpPortConfig, TemplateVariableType};

/// First file descriptor used for socket activation. See sd_listen_fds(3).
const FIRST_FD: u16 = 3;
/// The template placeholder that stands for the PID of the service process inside the container.
const PID_PLACEHOLDER: &str = "@{lithos:pid}";

/// A listening TCP socket that is passed to a container's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TcpListenerSpec {
    pub port: u16,
    /// The socket options and the file descriptor number in the process.
    pub socket: TcpPortConfig,
}

impl TcpListenerSpec {
    pub fn options(&self) -> TcpListenOptions {
        TcpListenOptions {
            reuse_addr: self.socket.reuse_addr,
            reuse_port: self.socket.reuse_port,
            non_block: self.socket.set_non_block,
            dual_stack: !self.socket.ipv6_only,
            backlog: i32::try_from(self.socket.listen_backlog).unwrap_or(i32::MAX),
        }
    }
}

/// The settings of a container file that can contain template variables, after substitution.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SubstitutedContainerConfig {
    /// Command-line arguments, excluding `argv[0]`.
    pub arguments: Vec<String>,
    /// The environment variables of the service. Does not include the variables that lithos adds, such as
    /// `LITHOS_NAME`.
    pub environ: BTreeMap<String, String>,
    /// Names of the environment variables that are set to the process's PID inside the container.
    pub pid_variables: Vec<String>,
    /// The volumes by mount point, with the final text of their files.
    pub volumes: BTreeMap<PathBuf, LithosVolumeConfig>,
    /// Listening sockets to pass to the process.
    pub listeners: Vec<TcpListenerSpec>,
    /// The value of `host-name`, if set.
    pub host_name: Option<String>,
    pub ready: SubstitutedProbes,
    pub health: SubstitutedProbes,
    pub post_start: Vec<ServiceHook>,
    pub pre_stop: Vec<ServiceHook>,
}

/// The probes of one health check, after substitution.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SubstitutedProbes {
    pub tcp: Option<u16>,
    pub http: Option<HttpCheckTarget>,
    /// The program and its arguments. Empty if there is no command.
    pub command: Vec<String>,
}

impl SubstitutedProbes {
    pub fn http_port(&self) -> Option<u16> {
        self.http.as_ref().map(|target| target.port)
    }
}

/// Returns the template variables that declare a port for systemd socket activation, sorted by name. Each is
/// paired with the file descriptor number of its socket, starting at 3.
pub fn socket_activation_fds(declared: &BTreeMap<String, TemplateVariableType>) -> Vec<(&str, u16)> {
    let uses_activation = |kind: &TemplateVariableType| {
        matches!(
            kind,
            TemplateVariableType::TcpPort(PortVariableOptions { activation: Some(_) })
        )
    };
    let names = declared
        .iter()
        .filter(|(_, kind)| uses_activation(kind))
        .map(|(name, _)| name.as_str());
    names.zip(FIRST_FD..).collect()
}

impl SubstitutedContainerConfig {
    /// Substitutes `variables` in every setting of `container` that supports them.
    ///
    /// On failure, returns all errors, each prefixed with the configuration key in which it occurred.
    pub fn resolve(
        container: &LithosContainerConfig,
        variables: &InstanceTemplateVariables<'_>,
    ) -> Result<SubstitutedContainerConfig, Vec<String>> {
        let mut substituter = TemplateSubstituter {
            variables,
            errors: Vec::new(),
            total_bytes: 0,
        };
        let mut effective = SubstitutedContainerConfig {
            arguments: container
                .arguments
                .iter()
                .map(|a| substituter.substitute_with_secrets("arguments", a))
                .collect(),
            volumes: container.volumes.clone(),
            ..SubstitutedContainerConfig::default()
        };
        for (name, value) in &container.environ {
            if value == PID_PLACEHOLDER {
                effective.pid_variables.push(name.clone())
            } else {
                let value = substituter.substitute_with_secrets(&format!("environ.{name}"), value);
                effective.environ.insert(name.clone(), value);
            }
        }
        for (point, volume) in &mut effective.volumes {
            let key = format!("volumes.{}", point.display());
            for text in volume.file_templates_mut() {
                *text = substituter.substitute_with_secrets(&key, text);
            }
        }
        for (key, socket) in &container.tcp_ports {
            let socket = socket.clone();
            let port = substituter.substitute_port("tcp-ports", key);
            effective
                .listeners
                .extend(port.map(|port| TcpListenerSpec { port, socket }));
        }
        effective.host_name = container
            .host_name
            .as_ref()
            .map(|name| substituter.substitute("host-name", name));
        if let Some(ready) = &container.ready {
            effective.ready = substituter.substitute_probes("ready", &ready.probe);
        }
        if let Some(health) = &container.health {
            effective.health = substituter.substitute_probes("health", &health.probe);
        }
        effective.post_start = substituter.substitute_hooks("post-start", &container.post_start);
        effective.pre_stop = substituter.substitute_hooks("pre-stop", &container.pre_stop);
        add_socket_activation(&mut effective, container, &mut substituter);
        if substituter.errors.is_empty() {
            Ok(effective)
        } else {
            Err(substituter.errors)
        }
    }
}

/// Adds the listening sockets and the `LISTEN_*` environment variables of sd_listen_fds(3), if any template
/// variable declares a port for systemd socket activation.
fn add_socket_activation(
    effective: &mut SubstitutedContainerConfig,
    container: &LithosContainerConfig,
    substituter: &mut TemplateSubstituter<'_>,
) {
    let activated = socket_activation_fds(&container.variables);
    if activated.is_empty() {
        return;
    }
    let names: Vec<&str> = activated.iter().map(|(name, _)| *name).collect();
    let mut add = |name: &str, value: String| effective.environ.insert(name.into(), value);
    add("LISTEN_FDS", names.len().to_string());
    add("LISTEN_FDNAMES", names.join(":"));
    effective.pid_variables.push("LISTEN_PID".into());
    for (name, fd) in activated {
        let socket = TcpPortConfig::new(fd);
        let port = substituter.substitute_port(&format!("variables.{name}"), &format!("@{{{name}}}"));
        effective
            .listeners
            .extend(port.map(|port| TcpListenerSpec { port, socket }));
    }
}

struct TemplateSubstituter<'a> {
    variables: &'a InstanceTemplateVariables<'a>,
    errors: Vec<String>,
    total_bytes: usize,
}

impl TemplateSubstituter<'_> {
    fn substitute(&mut self, key: &str, text: &str) -> String {
        self.expand(self.variables.with_secrets(SecretVariables::Forbidden), key, text)
    }

    fn substitute_with_secrets(&mut self, key: &str, text: &str) -> String {
        self.expand(*self.variables, key, text)
    }

    fn expand(&mut self, variables: InstanceTemplateVariables<'_>, key: &str, text: &str) -> String {
        if self.total_bytes > MAX_SUBSTITUTED_BYTES {
            return String::new();
        }
        let value = variables.substitute(text).unwrap_or_else(|errors| {
            self.errors
                .extend(errors.iter().map(|reason| format!("{key}: {reason}")));
            String::new()
        });
        self.total_bytes += value.len();
        if self.total_bytes > MAX_SUBSTITUTED_BYTES {
            self.errors.push(format!("{key}: {TOO_LARGE}"));
        }
        value
    }

    fn substitute_probes(&mut self, section: &str, config: &ProbeConfig) -> SubstitutedProbes {
        let mut probes = SubstitutedProbes::default();
        if let Some(port) = &config.tcp {
            probes.tcp = self.substitute_port(&format!("{section}.tcp"), port);
        }
        if let Some(http) = &config.http {
            let (key, before) = (format!("{section}.http"), self.errors.len());
            match self.substitute(&key, http).parse() {
                Ok(target) => probes.http = Some(target),
                Err(reason) if self.errors.len() == before => self.errors.push(format!("{key}: {reason}")),
                Err(_) => {}
            }
        }
        if let Some([program, arguments @ ..]) = config.command.as_deref() {
            let key = format!("{section}.command");
            probes.command.push(self.substitute(&key, program));
            probes.command.extend(
                arguments
                    .iter()
                    .map(|word| self.substitute_with_secrets(&key, word)),
            );
        }
        probes
    }

    fn substitute_hooks(&mut self, key: &str, hooks: &[ServiceHook]) -> Vec<ServiceHook> {
        let substitute = |hook: &ServiceHook| hook.map_text(|text| self.substitute_with_secrets(key, text));
        hooks.iter().map(substitute).collect()
    }

    fn substitute_port(&mut self, key: &str, text: &str) -> Option<u16> {
        let before = self.errors.len();
        let value = self.substitute(key, text);
        if self.errors.len() > before {
            return None;
        }
        let digits = !value.is_empty() && value.bytes().all(|b| b.is_ascii_digit());
        let port = if digits { value.parse().ok() } else { None };
        if port.is_none() {
            self.errors
                .push(format!("{key}: {value:?} is not a port (0 to 65535)"));
        }
        port
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::parse;
    use crate::instance::ContainerInstanceName;

    fn effective(file: &str, values: &[(&str, &str)]) -> Result<SubstitutedContainerConfig, Vec<String>> {
        let text = format!("executable: /bin/x\n{file}");
        let container: LithosContainerConfig = parse("c", text.as_bytes()).unwrap();
        let values = values
            .iter()
            .map(|(k, v)| (k.to_string(), v.to_string()))
            .collect();
        let name = ContainerInstanceName::daemon("app", "web", 0);
        SubstitutedContainerConfig::resolve(
            &container,
            &InstanceTemplateVariables {
                declared: &container.variables,
                values: &values,
                name: &name,
                config: "/c",
                secrets: SecretVariables::Unchecked,
            },
        )
    }

    #[test]
    fn activated_sockets_are_ordered_by_name() {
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
    fn pid_placeholder_must_be_entire_value() {
        let e = effective("environ: {P: \"@{lithos:pid}\", N: \"@{lithos:name}\"}", &[]).unwrap();
        assert_eq!(
            (e.pid_variables, e.environ["N"].as_str()),
            (vec!["P".to_string()], "app/web.0")
        );
        let errors = effective("environ: {P: \"pid @{lithos:pid}\"}", &[]).unwrap_err();
        assert!(errors[0].starts_with("environ.P: "), "{errors:?}");
    }

    #[test]
    fn probes_are_checked_after_substitution() {
        let file =
            "variables: {p: !TcpPort}\nready: {http: \":@{p}/up\"}\nhealth: {command: [ping, \"@{p}\"]}";
        let e = effective(file, &[("p", "81")]).unwrap();
        assert_eq!(e.ready.http, "81/up".parse().ok());
        assert_eq!(e.health.command, ["ping", "81"]);
        assert!(effective(file, &[("p", "x")]).unwrap_err()[0].starts_with("ready.http: "));
    }

    #[test]
    fn ports_are_checked_after_substitution() {
        let file = "variables: {p: !TcpPort}\ntcp-ports: {\"@{p}\": {fd: 5}}";
        let port = |value| effective(file, &[("p", value)]).map(|e| e.listeners[0].port);
        assert_eq!(port("17001"), Ok(17001));
        assert!(port("70000").is_err() && port("x").is_err() && port("+5").is_err());
    }
}
