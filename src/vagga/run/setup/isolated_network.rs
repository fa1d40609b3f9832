//! Implements `isolate-network` for a `!Supervise` command, whose containers share one private network
//! namespace.
//!
//! The network namespace is owned by a user namespace that maps all UIDs and GIDs available to the user. The
//! user namespace of any container can therefore be nested inside it.

use std::{fs, io};

use sys::namespace::UserNamespaceIdMap;
use sys::process::NamespaceFlags;
use sys::{loopback, namespace};
use vagga_base::failure::VaggaError;
use vagga_base::ids;

use crate::network::namespaces::JoinableNetworkNamespaces;

/// Creates a network namespace that has only a loopback interface, and brings that interface up.
pub fn create() -> Result<JoinableNetworkNamespaces, VaggaError> {
    let maps = ids::maximal_maps()?;
    let configure = || loopback::up().map(|()| allow_low_ports_and_ping(&maps.gid));
    let namespaces = NamespaceFlags::USER | NamespaceFlags::NET;
    let mut helper = namespace::create(namespaces, &["user", "net"], configure).map_err(network_error)?;
    maps.write(helper.pid())?;
    let [user, net] = helper.receive().map_err(network_error)?;
    Ok(JoinableNetworkNamespaces {
        user: Some(user),
        net,
        uts: None,
        outer_id_maps: Some((maps.uid, maps.gid)),
    })
}

/// Allows unprivileged processes in the shared network namespace to bind low ports and to ping. This is
/// needed because each container has its own user namespace, so even its root user has no capabilities in
/// this network namespace.
fn allow_low_ports_and_ping(gids: &UserNamespaceIdMap) {
    let last = gids.0.iter().map(|range| range.inside + (range.count - 1));
    let groups = format!("0 {}", last.max().unwrap_or_default());
    for (name, value) in [("ip_unprivileged_port_start", "0"), ("ping_group_range", &groups)] {
        if let Err(e) = fs::write(format!("/proc/sys/net/ipv4/{name}"), value) {
            log::info!("cannot set {name} in the isolated network: {e}");
        }
    }
}

fn network_error(e: io::Error) -> VaggaError {
    VaggaError::new(format!(
        "cannot create an isolated network: {e}; run `vagga doctor` to check this host's network \
         support"
    ))
}
