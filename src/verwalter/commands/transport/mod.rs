//! Connects a workstation to a cluster, either directly or through SSH.
//!
//! With `ssh://` destinations, a command logs in to one *entry node* as the user `app`. Each TCP connection is a
//! session on that SSH connection, in which the entry node's relay copies bytes to a service of any node.
//!
//! | module | purpose |
//! |---|---|
//! | `destination` | parses `ssh://` destinations |
//! | `openssh` | the options of `ssh`, and pinned host keys |
//! | `entry` | selects the entry node and keeps its connection open |
//! | `sharing` | shares that connection between the processes of one vagga command |
//! | `sessions` | opens HTTP connections and runs commands through the entry node |
//! | `streams` | the workstation's end of a forwarded TCP connection |
//! | `console` | `verwalter console` |
//! | `browser` | passes the console's login to the browser |

mod browser;
pub mod console;
pub mod destination;
mod entry;
pub mod openssh;
mod sessions;
pub mod sharing;
pub mod ssh_settings;
pub mod streams;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use self::destination::SshDestination;
pub use self::entry::ConnectError;
use self::entry::EntrySelector;
use self::openssh::SshCredentials;
use self::sessions::EntrySource;
pub use self::sessions::SshTransport;
use cluster::api_client::DaemonApiClient;
use verwalter_model::remote::{DEFAULT_DEPLOY_PORT, resolve_addresses};

/// The route to a cluster's nodes. Clones share one SSH connection. The default connects directly.
#[derive(Debug, Clone, Default)]
pub struct ClusterConnection {
    /// The deployment ports to try, each with its host name.
    nodes: Vec<(SocketAddr, String)>,
    ssh: Option<Rc<SshTransport>>,
}

impl ClusterConnection {
    /// Logs in to the first `ssh://` destination that responds, or resolves plain destinations.
    pub fn open(
        destinations: &[String],
        key_file: &Path,
        known_hosts: Option<&Path>,
    ) -> Result<ClusterConnection, String> {
        let source = match sharing::socket_path(destinations) {
            Some(socket) => EntrySource::Shared(socket.into()),
            None if destinations.iter().any(|text| text.contains("://")) => {
                let credentials = SshCredentials::new(key_file, known_hosts)?;
                let selector = EntrySelector::new(SshDestination::parse_all(destinations)?, credentials)?;
                EntrySource::Own(Box::new(selector.into()))
            }
            None => return ClusterConnection::direct(destinations),
        };
        let ssh = SshTransport::connect(source)?;
        Ok(ClusterConnection {
            nodes: vec![(
                (Ipv4Addr::LOCALHOST, DEFAULT_DEPLOY_PORT).into(),
                ssh.greeting.node.clone(),
            )],
            ssh: Some(Rc::new(ssh)),
        })
    }

    /// Fails only if none of the destinations can be resolved.
    fn direct(destinations: &[String]) -> Result<ClusterConnection, String> {
        let (mut nodes, mut error) = (Vec::new(), None);
        for text in destinations {
            let addresses = resolve_addresses(text).map_err(|e| error = error.take().or(Some(e)));
            for address in addresses.unwrap_or_default() {
                let host = text.strip_suffix(&format!(":{}", address.port())).unwrap_or(text);
                nodes.push((address, host.trim_matches(['[', ']']).into()));
            }
        }
        match error {
            Some(error) if nodes.is_empty() => Err(error),
            _ => Ok(ClusterConnection { nodes, ssh: None }),
        }
    }

    /// Returns the deployment ports to try, each with its host name. Over SSH, the loopback address stands for
    /// the first entry node.
    pub fn nodes(&self) -> &[(SocketAddr, String)] {
        &self.nodes
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|(address, _)| *address).collect()
    }

    pub fn ssh(&self) -> Option<&SshTransport> {
        self.ssh.as_deref()
    }

    /// Returns the name of the node at `address`, for messages.
    pub fn label(&self, address: SocketAddr) -> String {
        self.ssh()
            .map_or_else(|| address.to_string(), |ssh| ssh.node_name(address))
    }

    /// Creates an HTTP client. Over SSH, it relays every request and never connects directly.
    pub fn client(&self, post_timeout: Duration) -> Result<DaemonApiClient, String> {
        let client = DaemonApiClient::new(None, post_timeout)?;
        Ok(match &self.ssh {
            Some(ssh) => client.through_tunnel(ssh.clone(), ssh.greeting.login.clone()),
            None => client,
        })
    }
}
