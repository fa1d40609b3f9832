//! Replaces loopback addresses in command lines and environment variables.
//!
//! In development, the services of a group share the loopback interface. In production, each has its own
//! address. A server must therefore listen on all addresses, and its clients must use the service's name.
//!
//! | Setting in development | Change |
//! |---|---|
//! | `127.0.0.1`, `localhost` or `[::1]` in a listen address | Replaced with `0.0.0.0` |
//! | The same hosts with a port that only one service has | Replaced with that service's name |
//! | A known server without a listen option | The option is added |
//! | `redis-server` without a password | `--protected-mode no` is added |
//! | An `initdb` init command without `pg_hba.conf` | The containers authenticate like loopback clients |
//!
//! Compose services and the deploy file's `environ` are never rewritten. An option cannot be added to `run: !Image`,
//! inside `sh -c`, or to a script with a subshell, a command substitution or a here-document. The deployment then
//! stops.

use std::collections::{BTreeMap, BTreeSet};

use vagga_project::config::CommandScriptOrArgv;

use super::ports;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use crate::known_programs::servers::LISTEN_OPTIONS;
use crate::known_programs::{command_line, data_stores, servers};

const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
const ALL_ADDRESSES: &str = "0.0.0.0";
/// Rewrites the loopback addresses of the processes that do not follow a Compose file, and notes the changes.
pub fn rewrite(processes: &mut [PlannedReleaseProcess], context: &DeploymentContext) {
    // A service with `network` has its own loopback interface in development too.
    let shared = processes.iter().filter(|process| process.info.network.is_none());
    let listeners: Vec<(u16, String)> = shared
        .flat_map(|process| {
            process
                .record
                .ports
                .iter()
                .map(|port| (port.value, process.name.clone()))
        })
        .collect();
    for process in processes.iter_mut().filter(|process| !process.is_from_compose()) {
        let run = process.info.run.clone();
        let words = command_line::words(&run);
        let own_ports = process.record.port_numbers();
        let mut rewriter = LoopbackRewriter {
            listeners: if process.info.network.is_none() {
                &listeners
            } else {
                &[]
            },
            own_ports: &own_ports,
            is_service: process.is_service(),
            changes: BTreeSet::new(),
        };
        let texts: Vec<&mut String> = match &mut process.info.run {
            CommandScriptOrArgv::Shell(script) => vec![script],
            CommandScriptOrArgv::Command(argv) => argv.iter_mut().collect(),
            CommandScriptOrArgv::Image(image) => image.command.iter_mut().flatten().collect(),
        };
        let port = ports::port_option(&words)
            .or(data_stores::client_port(&run))
            .or(servers::default_port(&run).and(process.record.main_port()));
        let mut previous = String::new();
        for text in texts {
            let new = rewriter.rewrite(text, &previous, port, "the command line");
            previous = std::mem::replace(text, new);
        }
        let environ = process.info.environ.clone();
        for (name, value) in &mut process.info.environ {
            rewriter.rewrite_variable(name, value, &environ);
        }
        if !process.is_on_demand() {
            for change in &rewriter.changes {
                context.notes.info(format!("{}: {change}", process.name));
            }
        }
    }
}

struct LoopbackRewriter<'a> {
    /// The ports that the process can reach over loopback in development, with their services.
    listeners: &'a [(u16, String)],
    own_ports: &'a [u16],
    is_service: bool,
    changes: BTreeSet<String>,
}

impl<'a> LoopbackRewriter<'a> {
    /// Returns the only other service that listens on `port`.
    fn sibling(&self, port: Option<u16>) -> Option<&'a str> {
        let port = port.filter(|port| !self.own_ports.contains(port))?;
        let mut names = self.listeners.iter().filter(|(other, _)| *other == port);
        let (_, first) = names.next()?;
        names.all(|(_, name)| name == first).then_some(first)
    }

    fn rewrite_variable(&mut self, name: &str, value: &mut String, environ: &BTreeMap<String, String>) {
        let is_listen_address = ["HOST", "ADDR", "ADDRESS"].contains(&name)
            || name.contains("LISTEN")
            || name.split('_').any(|word| word == "BIND");
        let port = name
            .strip_suffix("HOST")
            .and_then(|prefix| match environ.get(&format!("{prefix}PORT")) {
                Some(port) => port.parse().ok(),
                None => data_stores::port_by_prefix(prefix),
            });
        // Other variables with the service's own port, such as `PGHOST`, are for clients in its container.
        let has_own_port = |port: &u16| self.own_ports.contains(port);
        let own_address = value.rsplit(':').next().and_then(|port| port.parse().ok());
        if is_listen_address || !port.iter().chain(&own_address).any(has_own_port) {
            *value = self.rewrite(value, if is_listen_address { "--listen" } else { "" }, port, name);
        }
    }

    /// Returns `text` with its unambiguous loopback addresses replaced. `previous` is the preceding argument.
    /// `default_port` belongs to the addresses that have no port.
    fn rewrite(&mut self, text: &str, previous: &str, default_port: Option<u16>, place: &str) -> String {
        let is_name_char = |c: char| c.is_alphanumeric() || "._-".contains(c);
        let mut found: Vec<_> = LOOPBACK_HOSTS
            .iter()
            .flat_map(|host| text.match_indices(host))
            .collect();
        found.sort_unstable();
        let mut result = String::new();
        let mut copied = 0;
        for (start, host) in found {
            let before = &text[..start];
            let after = &text[start + host.len()..];
            if before.ends_with(is_name_char) || after.starts_with(is_name_char) {
                continue;
            }
            let digits = after
                .strip_prefix(':')
                .and_then(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
            let is_url = (before.ends_with("//") || before.ends_with('@')) && !before.ends_with("tcp://");
            let port = match digits {
                Some(digits) => digits.parse().ok(),
                None if is_url => scheme_port(before),
                None => default_port,
            };
            let mut words = before.rsplit(|c: char| c.is_whitespace() || "='\"".contains(c));
            let option = words.find(|word| !word.is_empty()).unwrap_or(previous);
            let is_listening = LISTEN_OPTIONS.contains(&option)
                || after.starts_with(":$PORT")
                || port.is_some_and(|port| self.own_ports.contains(&port));
            let new = match self.sibling(port) {
                Some(service) => service,
                None if self.is_service && is_listening && !is_url => ALL_ADDRESSES,
                None => continue,
            };
            // The message omits the value, which may contain a password.
            self.changes
                .insert(format!("replaced {host} with {new} in {place}"));
            result.extend([&text[copied..start], new]);
            copied = start + host.len();
        }
        result + &text[copied..]
    }
}

/// Returns the default port of the URL whose host follows `before`.
fn scheme_port(before: &str) -> Option<u16> {
    let scheme = before
        .rsplit_once("://")?
        .0
        .rsplit([' ', '=', '"', '\''])
        .next()?
        .to_uppercase();
    data_stores::port_by_prefix(&scheme)
}
