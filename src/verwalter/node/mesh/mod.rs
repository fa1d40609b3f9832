//! The WireGuard mesh, which carries all traffic between the nodes of an encrypted cluster.
//!
//! Elections and gossip run inside the mesh, so it cannot depend on a leader or a schedule. Each node builds it
//! from its own copy of the member list, in `builtin_templates::mesh`.
//!
//! | Module | Purpose |
//! |---|---|
//! | `member_list` | the members, and the signed file that holds them |
//! | `wireguard` | reads and changes the peers of the interface |
//! | `links` | tests the tunnels, and finds and saves working endpoints |
//! | `clones` | keeps a copy of a node's disk out of the mesh |
//! | `daemon_options` | moves the daemons' listeners into the mesh and back |

pub mod clones;
pub mod daemon_options;
pub mod links;
mod member_list;
pub mod wireguard;

use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};

pub use self::member_list::{LocalMesh, MemberList, MeshMember, MeshStage, SignedMemberList};

pub const DEFAULT_STORAGE_DIR: &str = "/var/lib/verwalter";

pub fn has_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Returns a command that runs this program, even if an upgrade has replaced its file.
pub fn own_command(arguments: &[&str], storage: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    std::os::unix::process::CommandExt::arg0(&mut command, "verwalter");
    command.args(arguments).arg("--storage-dir").arg(storage);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

pub fn restore_command(storage: &Path) -> Command {
    own_command(&["render", "--restore-network"], storage)
}

/// Brings the interfaces and firewall rules in line with the saved member list.
pub fn restore_network(storage: &Path) -> Result<(), String> {
    let output = restore_command(storage).output();
    let output = output.map_err(|e| format!("cannot run `verwalter render`: {e}"))?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr);
    Err(format!("cannot set up the mesh: {}", reason.trim()))
}
