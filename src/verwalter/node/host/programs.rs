//! The external programs that a node needs for applications, and the packages that contain them.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitStatus;

use sys::host_program;

/// Searched after `PATH`, which often lacks the `sbin` directories in an ssh session.
pub const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A program with its Debian and Ubuntu package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackagedProgram {
    pub name: &'static str,
    pub package: &'static str,
}

pub const IP: PackagedProgram = PackagedProgram::new("ip", "iproute2");
pub const NFT: PackagedProgram = PackagedProgram::new("nft", "nftables");
/// Needed in a cluster of several nodes.
pub const WG: PackagedProgram = PackagedProgram::new("wg", "wireguard-tools");
/// Needed in a cluster of several nodes if the kernel lacks WireGuard.
pub const WIREGUARD_GO: PackagedProgram = PackagedProgram::new("wireguard-go", "wireguard-go");
/// Needed if an application has a domain.
pub const CADDY: PackagedProgram = PackagedProgram::new("caddy", "caddy");
/// Needed if an application publishes a UDP port.
pub const CONNTRACK: PackagedProgram = PackagedProgram::new("conntrack", "conntrack");
/// Optional. iptables is needed only beside Docker.
pub const DOCKERD: PackagedProgram = PackagedProgram::new("dockerd", "docker.io");
pub const IPTABLES: PackagedProgram = PackagedProgram::new("iptables", "iptables");
pub const IPTABLES_RESTORE: PackagedProgram = PackagedProgram::new("iptables-restore", "iptables");
pub const SSHD: PackagedProgram = PackagedProgram::new("sshd", "openssh-server");
pub const SUDO: PackagedProgram = PackagedProgram::new("sudo", "sudo");
pub const TAR: PackagedProgram = PackagedProgram::new("tar", "tar");

impl PackagedProgram {
    const fn new(name: &'static str, package: &'static str) -> PackagedProgram {
        PackagedProgram { name, package }
    }

    /// Returns the program's path. The error names the package to install.
    pub fn find(&self) -> Result<PathBuf, String> {
        let PackagedProgram { name, package } = self;
        host_program::find(name).or_else(|| host_program::find_in(name, SYSTEM_PATH.as_ref()))
            .ok_or_else(|| {
                format!("cannot find the program {name}; install the package {package}, or run `verwalter prepare`")
            })
    }
}

/// Converts `status` to an exit code. As in a shell, a fatal signal maps to 128 plus the signal number.
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(128 + status.signal().unwrap_or_default())
}
