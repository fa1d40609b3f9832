//! Outbound connections for a service group without root, through slirp4netns or pasta.
//!
//! Both programs add a tap device to the network namespace of the group's bridge, and translate its packets
//! into ordinary sockets on the host. The bridge masquerades the services behind that device.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use sys::netlink::nftables::NetfilterHook;
use sys::process::{self, ExecPlan, HelperChannel, HelperProcess, NamespaceFlags, ScopedChild};
use sys::{deadline, handover, namespace};
use vagga_base::failure::VaggaError;
use vagga_base::host_packages::{self, HostPackage};

use super::install_rules;
use super::setup::{ServiceGroupNamespaces, masquerade_services, setup_failure, table};

/// The subnet of the tap device. slirp4netns derives the next three addresses from it.
const SUBNET: &str = "172.23.1.0/24";
/// Connections to this address arrive at the host's loopback interface.
pub const HOST_LOOPBACK_ALIAS: Ipv4Addr = Ipv4Addr::new(172, 23, 1, 2);
/// DNS queries to this address are forwarded to the host's resolver.
pub const DNS_FORWARDER: Ipv4Addr = Ipv4Addr::new(172, 23, 1, 3);
const TAP_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 23, 1, 100);
const TAP_DEVICE: &str = "outbound";
const TUN_DEVICE_FILE: &str = "/dev/net/tun";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_ERROR_OUTPUT_BYTES: u64 = 2000;

/// An installed program that provides user-mode networking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserModeNetworkProgram {
    Slirp4netns(PathBuf),
    Pasta(PathBuf),
}

impl UserModeNetworkProgram {
    pub fn find() -> Result<Self, VaggaError> {
        match HostPackage::UserModeNetwork.find() {
            Some(path) if path.ends_with("pasta") => Ok(Self::Pasta(path)),
            Some(path) => Ok(Self::Slirp4netns(path)),
            None => Err(unavailable("neither slirp4netns nor pasta is installed")
                .with_hint(host_packages::install_command(&[]))),
        }
    }

    fn path(&self) -> &PathBuf {
        match self {
            Self::Slirp4netns(path) | Self::Pasta(path) => path,
        }
    }

    /// Connects the group's bridge to the host's network, until the returned process is dropped.
    pub fn start(&self, group: &ServiceGroupNamespaces) -> Result<ScopedChild, VaggaError> {
        check_tun_access()?;
        let placeholder = start_placeholder(group).map_err(setup_failure)?;
        self.attach(placeholder.pid()).map_err(|e| {
            unavailable(&format!("{} failed: {e}", self.path().display())).with_hint(match self {
                Self::Slirp4netns(_) => "run `vagga create_netns` to use a gateway instead",
                Self::Pasta(_) => "install the package slirp4netns, which vagga then uses instead",
            })
        })
    }

    /// Starts the program for the namespaces of `target_pid`, and waits until it has configured them.
    fn attach(&self, target_pid: i32) -> io::Result<ScopedChild> {
        // Nothing reads the output after the start, so a pipe would eventually block the program.
        let output = handover::data(c"outbound-network", b"")?;
        let input = File::open("/dev/null")?;
        let plan = ExecPlan {
            paths: std::slice::from_ref(self.path()),
            argv: &self.command_line(target_pid),
            descriptors: &[(input.as_fd(), 0), (output.as_fd(), 1), (output.as_fd(), 2)],
            // The services still need the network while they shut down after Ctrl-C.
            new_process_group: true,
            dies_with_parent: true,
            signals_to_reset: process::ignored_signals(),
            ..ExecPlan::default()
        };
        let program = ScopedChild(plan.start()?);
        let default_route = format!("{TAP_DEVICE}\t00000000\t");
        let is_up = deadline::try_wait_until(START_TIMEOUT, START_POLL_INTERVAL, || {
            if fs::read_to_string(format!("/proc/{target_pid}/net/route"))?.contains(&default_route) {
                return Ok(true);
            }
            if program.0.try_wait()?.is_some() {
                let text = handover::read_memfd(output.try_clone()?.into(), MAX_ERROR_OUTPUT_BYTES)?;
                return Err(io::Error::other(
                    String::from_utf8_lossy(&text).trim().replace('\n', "; "),
                ));
            }
            Ok(false)
        })?;
        if !is_up {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(program)
    }

    fn command_line(&self, target_pid: i32) -> Vec<OsString> {
        let arguments = match self {
            Self::Slirp4netns(_) => format!("--configure --cidr={SUBNET} {target_pid} {TAP_DEVICE}"),
            // By default, pasta forwards all listening ports in both directions, and runs as `nobody` if root
            // starts it.
            Self::Pasta(_) => format!(
                "--foreground --quiet --config-net --ipv4-only --no-netns-quit --ns-ifname {TAP_DEVICE} \
                 --address {TAP_ADDRESS} --netmask 24 --gateway {HOST_LOOPBACK_ALIAS} \
                 --dns-forward {DNS_FORWARDER} -t none -u none -T none -U none --runas {}:{} {target_pid}",
                nix::unistd::geteuid(),
                nix::unistd::getegid(),
            ),
        };
        let arguments = arguments.split(' ').map(OsString::from);
        std::iter::once(self.path().into()).chain(arguments).collect()
    }
}

pub fn check_tun_access() -> Result<(), VaggaError> {
    let opened = File::options().read(true).write(true).open(TUN_DEVICE_FILE);
    opened.map(drop).map_err(|e| {
        unavailable(&format!("cannot open {TUN_DEVICE_FILE}: {e}")).with_hint(format!(
            "as root, run `modprobe tun; chmod 666 {TUN_DEVICE_FILE}`, or pass that device to the container that runs \
             vagga; if the services need only each other, set `internal: true` on their networks"
        ))
    })
}

/// Starts a process that enables NAT in the bridge's namespaces and then stays there. Both programs select the
/// namespaces by a process ID.
fn start_placeholder(group: &ServiceGroupNamespaces) -> io::Result<HelperProcess> {
    let mut helper = HelperProcess::start(NamespaceFlags::empty(), |parent| run_placeholder(group, parent))?;
    helper.receive().map(|[]| helper)
}

fn run_placeholder(group: &ServiceGroupNamespaces, parent: &HelperChannel) -> io::Result<()> {
    namespace::setns(group.bridge_user.as_fd(), NamespaceFlags::USER)?;
    namespace::setns(group.bridge.as_fd(), NamespaceFlags::NET)?;
    process::set_parent_death_signal(libc::SIGKILL)?;
    fs::write("/proc/sys/net/ipv4/conf/default/forwarding", "1")?;
    let chains = vec![(NetfilterHook::Postrouting, vec![masquerade_services(TAP_DEVICE)])];
    install_rules(&table("vagga".into(), chains))?;
    parent.send(&[])?;
    loop {
        nix::unistd::pause();
    }
}

fn unavailable(reason: &str) -> VaggaError {
    VaggaError::new(format!(
        "services cannot reach the internet or the host: {reason}"
    ))
}
