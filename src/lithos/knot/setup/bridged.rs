//! Connects a container to its bridged network. This runs on the host, while the container's init process is
//! still paused. The container's IP address is announced on the network after init has resumed.

use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

use common::application::seal::SEALED_NODE_FILE;
use common::lithos_config::sandbox::SandboxConfig;
use log::Level;

use crate::knot::planning::spec::ContainerNetworkMode;
use crate::knot::supervision::logger::ContainerLogger;
use crate::network::{self, PendingIpAnnouncement};

pub fn is_sealed(sandbox: &SandboxConfig) -> bool {
    let is_sealed_node = || Path::new(SEALED_NODE_FILE).try_exists().unwrap_or(true);
    sandbox.is_copy() || sandbox.application.is_some() && is_sealed_node()
}

/// Attaches the network namespace of the process `init` to the bridge and runs `after-setup-command`. Does
/// nothing for other network modes.
///
/// An error is a message for the log.
pub fn connect(
    network: &ContainerNetworkMode,
    is_sealed: bool,
    init: i32,
    report: &ContainerLogger,
) -> Result<Option<PendingIpAnnouncement>, String> {
    let ContainerNetworkMode::Bridged(attachment, hook) = network else {
        return match is_sealed && *network == ContainerNetworkMode::Host {
            true => Err(
                "cannot seal a copy in the host's network; add bridged-network to the sandbox file".into(),
            ),
            false => Ok(None),
        };
    };
    let netns = File::open(format!("/proc/{init}/ns/net")).map_err(|e| {
        format!(
            "cannot open the container's network namespace: {e}; its init process was probably killed, \
             so check the kernel log for the OOM killer"
        )
    })?;
    let claim = attachment.connect(netns.as_fd()).map_err(|e| {
        format!("cannot set up the container's network: {e}; check bridged-network in the sandbox file")
    })?;
    if is_sealed {
        let sealed = attachment.seal(netns.as_fd());
        sealed.map_err(|e| format!("cannot seal the network of the copy: {e}"))?;
    }
    let (words, unknown) = network::expand_arguments(hook, attachment.address.ip);
    for name in unknown {
        let text = format!(
            "after-setup-command: unknown variable @{{{name}}}; correct the command in the sandbox file"
        );
        report.log(Level::Warn, &text);
    }
    let stderr = std::io::stderr();
    let output = report.output().unwrap_or(stderr.as_fd());
    network::run_hook(&words, netns.as_fd(), output).map_err(|e| e.to_string())?;
    Ok(Some(claim))
}

/// Announces a running container's IP address to its neighbors, and logs an error if another host uses the
/// address. Returns early when `cancel` becomes readable.
pub fn announce_address(
    announce_address: Option<PendingIpAnnouncement>,
    cancel: Option<BorrowedFd<'_>>,
    name: &str,
    report: &ContainerLogger,
) {
    let Some(claim) = announce_address else { return };
    let ip = claim.ip();
    match claim.announce(cancel) {
        Ok(None) => {}
        Ok(Some(other)) => {
            let other = other.map(|byte| format!("{byte:02x}")).join(":");
            let text = format!(
                "{name}: IP address conflict: {ip} is also used by the host with MAC address \
                     {other}; change one of the two addresses"
            );
            report.log(Level::Error, &text);
        }
        // The container has already exited.
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NetworkDown) => {}
        Err(e) => report.log(
            Level::Warn,
            &format!(
                "{name}: cannot announce its IP address {ip} on the network: {e}; the container keeps \
                 running, but other hosts may not reach it until their ARP caches expire"
            ),
        ),
    }
}
