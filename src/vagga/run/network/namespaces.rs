//! The namespaces that a container joins instead of using the host's network.

use std::os::fd::OwnedFd;

use sys::namespace::UserNamespaceIdMap;

/// Existing user, network and UTS namespaces in which a container is started.
#[derive(Debug)]
pub struct JoinableNetworkNamespaces {
    /// The user namespace to enter first. `None` if the process is already in it.
    pub user: Option<OwnedFd>,
    /// The network namespace.
    pub net: OwnedFd,
    /// The UTS namespace, which holds the hostname.
    pub uts: Option<OwnedFd>,
    /// If each container gets its own user namespace nested inside the namespace `user`, holds the UID and
    /// GID maps of `user`. `None` if containers run directly in `user`.
    pub outer_id_maps: Option<(UserNamespaceIdMap, UserNamespaceIdMap)>,
}
