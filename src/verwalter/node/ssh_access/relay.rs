//! The relay, which connects an SSH session of the user `app` to a service of a cluster member.
//!
//! The relay only copies bytes. Each service authenticates the client itself, and never treats it as local.
//!
//! It connects only to verwalter and sshd on the cluster's own nodes. All requests of one command share one SSH
//! connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use cluster::ClusterSecretKey;
use cluster::auth::SESSION_LIFETIME;
use sys::time::UnixTime;
use sys::{interfaces, poll};
use verwalter_model::api::{ClusterNode, DaemonResource, NodeStatus};
use verwalter_model::audit::AuditRecord;
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::failure::{CommandResult, print_text};
use verwalter_model::remote::{DEFAULT_DEPLOY_PORT, DEFAULT_PORT, LOCAL_DAEMON};
use verwalter_model::ssh::login::NamedLogin;
use verwalter_model::ssh::relay::{RelayGreeting, RelayPeer, RelayRequest, RelayService};

use super::supervisor::{self, SessionKind};
use crate::host::daemon_dirs::{VerwalterDaemonDirs, node_client};
use crate::mesh::{LocalMesh, MeshMember};
use crate::proxy::console_site;
use crate::ssh_access::pipe::{CONNECTION_CHECK_INTERVAL, pipe};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that is cut off from the cluster or accepts no deployments greets late. The client then prefers another
/// node, but can still use this one to diagnose the problem.
const DEGRADED_GREETING_DELAY: Duration = Duration::from_secs(3);
const DEFAULT_SSH_PORT: u16 = 22;

/// Serves the relay request `text` for the key with `fingerprint`.
pub fn serve(fingerprint: &str, text: &str) -> CommandResult {
    let request = RelayRequest::parse(text)
        .ok_or("invalid relay request; use the same verwalter version as the nodes")?;
    let dirs = VerwalterDaemonDirs::of_this_node()?;
    let signer = || {
        dirs.read_rules()?
            .valid_signer(fingerprint, UnixTime::now())
            .cloned()
    };
    let check_key = || match request {
        RelayRequest::Connect {
            service: RelayService::Console,
            ..
        } => signer()?.check_console_access(),
        _ => signer().map(drop),
    };
    if !supervisor::is_worker() && !matches!(request, RelayRequest::Login) {
        check_key()?;
        return supervisor::run(SessionKind::Stream, check_key);
    }
    match request {
        RelayRequest::Hello => {
            greet(&dirs, fingerprint, signer()?)?;
            let is_closed = || {
                let ready = poll::wait(
                    &[io::stdin().as_fd()],
                    Some(Instant::now() + CONNECTION_CHECK_INTERVAL),
                );
                !ready.is_ok_and(|ready| ready == [false])
            };
            while !is_closed() && connect_locally(DEFAULT_PORT).is_ok() {}
            print_text("closing\n")
        }
        RelayRequest::Login => {
            let signer = signer()?;
            let access = signer.check_console_access();
            audit(
                &dirs,
                &signer.name,
                "log in to the console",
                access.as_ref().err(),
            );
            Ok(access?)
        }
        RelayRequest::Connect { node, service } => pipe(RelayTargets::read(&dirs)?.connect(node, service)?),
    }
}

fn greet(dirs: &VerwalterDaemonDirs, fingerprint: &str, signer: AuthorizedSigner) -> CommandResult {
    // Without its daemon, this node cannot serve the client, which then tries the next one.
    let status: NodeStatus = ask_daemon()?;
    let key = ClusterSecretKey::read(&dirs.cluster_key)?;
    let login = NamedLogin {
        key: fingerprint.into(),
        source: client_address(),
        expires_at: UnixTime::now() + SESSION_LIFETIME,
    };
    let targets = RelayTargets::read(dirs)?;
    if !targets.peers.is_empty() && (status.leader.is_none() || connect_locally(DEFAULT_DEPLOY_PORT).is_err())
    {
        std::thread::sleep(DEGRADED_GREETING_DELAY);
    }
    let greeting = RelayGreeting {
        node: targets.own_name,
        user: signer.name,
        login: login.to_token(&key),
        peers: targets.peers,
        console_domain: console_site::served_domain(),
    };
    print_text(&format!("{}\n", serde_json::json!(greeting)))
}

/// Adds a request of this SSH session to the audit history.
pub fn audit(dirs: &VerwalterDaemonDirs, user: &str, action: &str, refusal: Option<&String>) {
    let result = refusal.map_or("accepted".into(), |reason| format!("failed: {reason}"));
    AuditRecord::new(user, &client_address(), action, &result).append(&dirs.storage);
}

/// `SSH_CONNECTION` has the client's address and port, followed by the server's address and port.
fn ssh_connection_field(index: usize) -> Option<String> {
    Some(
        std::env::var("SSH_CONNECTION")
            .ok()?
            .split(' ')
            .nth(index)?
            .into(),
    )
}

fn client_address() -> String {
    ssh_connection_field(0).unwrap_or_else(|| "unknown".into())
}

fn connect_locally(port: u16) -> io::Result<TcpStream> {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port))
}

fn ask_daemon<T: DaemonResource>() -> Result<T, String> {
    let response = T::fetch(&mut node_client(CONNECT_TIMEOUT)?, LOCAL_DAEMON);
    response.map_err(|e| {
        format!("verwalter does not respond on the node ({e}); see `journalctl -u verwalter` there")
    })
}

/// The nodes to which the relay may connect.
struct RelayTargets {
    own_name: String,
    peers: BTreeMap<String, RelayPeer>,
}

impl RelayTargets {
    fn read(dirs: &VerwalterDaemonDirs) -> Result<RelayTargets, String> {
        let Some(mesh) = LocalMesh::load(&dirs.storage)? else {
            return RelayTargets::from_daemon();
        };
        let peer = |member: &MeshMember| RelayPeer {
            address: member.address.into(),
            ssh_port: Some(member.ssh_port),
            host_keys: member.ssh_host_keys.clone(),
        };
        let mut peers = BTreeMap::from_iter(mesh.peers().map(|member| (member.name.clone(), peer(member))));
        // During a migration, a daemon may still use its address outside the mesh.
        if !mesh.list.is_encrypted() {
            for (name, current) in RelayTargets::from_daemon()?.peers {
                peers
                    .entry(name)
                    .and_modify(|peer| peer.address = current.address);
            }
        }
        Ok(RelayTargets {
            own_name: mesh.own.name,
            peers,
        })
    }

    fn from_daemon() -> Result<RelayTargets, String> {
        let own_name = ask_daemon::<NodeStatus>()?.hostname;
        let peers = ask_daemon::<Vec<ClusterNode>>()?.into_iter().filter_map(|node| {
            let peer = RelayPeer {
                address: node.primary_addr?.ip(),
                ssh_port: None,
                host_keys: Vec::new(),
            };
            Some((node.hostname, peer))
        });
        Ok(RelayTargets {
            own_name,
            peers: peers.collect(),
        })
    }

    fn connect(&self, node: &str, service: RelayService) -> Result<TcpStream, String> {
        let ip = node.parse::<IpAddr>().ok();
        let peer = self
            .peers
            .get(node)
            .or_else(|| self.peers.values().find(|peer| Some(peer.address) == ip));
        let port = match service {
            RelayService::Deploy => DEFAULT_DEPLOY_PORT,
            RelayService::Console => DEFAULT_PORT,
            // Without a member list, all nodes are assumed to have this node's port.
            RelayService::Ssh => peer
                .and_then(|peer| peer.ssh_port)
                .or_else(|| ssh_connection_field(3)?.parse().ok())
                .unwrap_or(DEFAULT_SSH_PORT),
        };
        let is_own =
            |ip: IpAddr| ip.is_loopback() || interfaces::addresses().is_ok_and(|own| own.contains(&ip));
        let stream = match peer.map(|peer| peer.address).or(ip) {
            ip if node == self.own_name || ip.is_some_and(is_own) => connect_locally(port),
            Some(ip) if peer.is_some() => {
                TcpStream::connect_timeout(&SocketAddr::new(ip, port), CONNECT_TIMEOUT)
            }
            _ => {
                return Err(format!(
                    "{node} is not a member of this cluster; `verwalter nodes` lists the nodes"
                ));
            }
        };
        stream.map_err(|e| format!("{} cannot connect to port {port} of {node}: {e}", self.own_name))
    }
}
