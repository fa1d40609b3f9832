//! Configures the applications' private network: bridges, routes, the firewall and the load balancer.
//!
//! Nodes carry the traffic through WireGuard, on the interface `wg-apps`. A single node has no tunnel. An application
//! with the network `10.201.0.0/16` has these addresses:
//!
//! | Address | Owner |
//! |---|---|
//! | `10.201.0.1` | the gateway, on every node |
//! | `10.201.0.N` | a service, across all releases |
//! | `10.201.M.1` | node number M, and the source of requests from Caddy and from containers on the same node |
//! | `10.201.M.N` | a container on node M, or that node's address for one service |
//!
//! `nft list table inet verwalter` shows the rules. The daemon restores a missing table or interface within seconds.

pub(crate) mod docker_firewall;
pub(crate) mod host_checks;
pub(crate) mod interfaces;
pub mod ipv6_relay;
pub(crate) mod isolation;
pub(crate) mod load_balancer;
pub(crate) mod nft_script;
pub(crate) mod port_forwarding;
pub(crate) mod rollout_assets;
pub(crate) mod ruleset;
pub(crate) mod service_backends;
pub mod topology;
mod unrouted;
