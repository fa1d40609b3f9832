//! Opens sessions on the connection to the entry node.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use cluster::http::{HttpStream, HttpTunnel};
use sys::fs::replace;
use sys::host_program;
use verwalter_model::remote::{DEFAULT_DEPLOY_PORT, DEFAULT_PORT};
use verwalter_model::ssh::relay::{RelayGreeting, RelayRequest, RelayService, is_node_name};

use super::entry::{ConnectError, EntryConnection, EntrySelector};
use super::openssh::{DEFAULT_CONFIG_FILES, SshCredentials, SshRequest, known_hosts_text};
use super::sharing;
use super::streams::SshProcess;

/// If the master has exited, `ProxyCommand` keeps ssh from opening a connection of its own.
const SESSION_OPTIONS: [&str; 3] = ["-F/dev/null", "-oProxyCommand=false", "-oLogLevel=QUIET"];

#[derive(Debug)]
pub(super) enum EntrySource {
    Own(Box<RefCell<EntrySelector>>),
    /// The socket of the process that owns the connection.
    Shared(PathBuf),
}

impl EntrySource {
    fn connection(&self) -> Result<EntryConnection, ConnectError> {
        match self {
            EntrySource::Own(selector) => selector.borrow_mut().connection(),
            EntrySource::Shared(socket) => sharing::request_connection(socket),
        }
    }
}

/// Reaches every node through one SSH connection. If the entry node fails, new sessions use another one.
#[derive(Debug)]
pub struct SshTransport {
    source: EntrySource,
    /// The greeting of the first entry node.
    pub greeting: RelayGreeting,
}

impl SshTransport {
    pub(super) fn connect(source: EntrySource) -> Result<SshTransport, String> {
        let greeting = source.connection()?.greeting;
        Ok(SshTransport { source, greeting })
    }

    /// Returns the name of the node at `address`, or else the IP address, which the relay also accepts.
    pub(super) fn node_name(&self, address: SocketAddr) -> String {
        match self
            .greeting
            .peers
            .iter()
            .find(|(_, peer)| peer.address == address.ip())
        {
            Some((name, _)) => name.clone(),
            None if address.ip().is_loopback() => self.greeting.node.clone(),
            None => address.ip().to_string(),
        }
    }

    /// Returns the name of the current entry node.
    pub fn entry_node(&self) -> Result<String, String> {
        Ok(self.source.connection()?.greeting.node)
    }

    /// Returns an `ssh` command that sends `request` to the current entry node.
    pub fn entry_command(&self, request: &str, has_terminal: bool) -> Result<Command, String> {
        let mut ssh = host_program::interruptible_command("ssh");
        ssh.args(session_arguments(
            &self.source.connection()?,
            SshRequest::Public(request),
            has_terminal,
        )?);
        Ok(ssh)
    }

    /// Returns an `ssh` command that sends `request` to `node`. For any node but the entry node, this is a second
    /// login inside a relayed connection, so that the node checks the key itself.
    pub fn command(
        &self,
        node: &str,
        request: SshRequest<'_>,
        has_terminal: bool,
    ) -> Result<Command, ConnectError> {
        let entry = self.source.connection()?;
        if node == entry.greeting.node {
            let mut ssh = host_program::interruptible_command("ssh");
            ssh.args(session_arguments(&entry, request, has_terminal)?);
            return Ok(ssh);
        }
        let peer = entry.greeting.peers.get(node).filter(|_| is_node_name(node));
        let peer = peer.ok_or_else(|| format!("unknown node {node:?}; `verwalter nodes` lists the nodes"))?;
        let mut credentials = entry.credentials.clone();
        if !peer.host_keys.is_empty() {
            let path = entry.control_socket.with_file_name(format!("known_hosts.{node}"));
            let text = known_hosts_text(peer.host_keys.iter().map(|key| (node, key.as_str())));
            replace(&path, text.as_bytes(), 0o600)
                .map_err(|e| format!("cannot write {}: {e}", path.display()))?;
            credentials = SshCredentials::new(&credentials.key_file, Some(&path))?;
        }
        let relay = RelayRequest::Connect {
            node,
            service: RelayService::Ssh,
        };
        let proxy = session_arguments(&entry, SshRequest::Public(&relay.to_string()), false)?.join(" ");
        let mut ssh = credentials.command(&[&format!("ProxyCommand=ssh {proxy}"), "ConnectTimeout=15"]);
        // ssh runs the proxy command in the user's shell, which a CI account may lack.
        ssh.env("SHELL", "/bin/sh");
        ssh.args(request.arguments(&peer.address.to_string(), has_terminal, &DEFAULT_CONFIG_FILES)?);
        Ok(ssh)
    }
}

fn session_arguments(
    entry: &EntryConnection,
    request: SshRequest<'_>,
    has_terminal: bool,
) -> Result<Vec<String>, String> {
    let mut arguments = Vec::from(SESSION_OPTIONS.map(String::from));
    arguments.push(format!("-S{}", entry.control_socket.display()));
    arguments.extend(request.arguments("entry-node", has_terminal, &[])?);
    Ok(arguments)
}

impl HttpTunnel for SshTransport {
    fn connect(&self, address: SocketAddr) -> io::Result<Box<dyn HttpStream>> {
        let service = match address.port() {
            DEFAULT_PORT => RelayService::Console,
            DEFAULT_DEPLOY_PORT => RelayService::Deploy,
            port => {
                let reason =
                    format!("cannot reach port {port} through SSH; run verwalter on its default port");
                return Err(io::Error::other(reason));
            }
        };
        let request = RelayRequest::Connect {
            node: &self.node_name(address),
            service,
        }
        .to_string();
        let process = self.entry_command(&request, false).and_then(SshProcess::spawn);
        Ok(Box::new(process.map_err(io::Error::other)?))
    }

    fn label(&self, address: SocketAddr) -> String {
        self.node_name(address)
    }
}
