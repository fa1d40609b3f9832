//! Configures the applications' private network: bridges, routes, the firewall and the load balancer.

pub(crate) mod docker_firewall;
pub(crate) mod host_checks;
pub(crate) mod interfaces;
pub(crate) mod load_balancer;
pub(crate) mod nft_script;
pub(crate) mod port_forwarding;
pub(crate) mod rollout_assets;
pub(crate) mod ruleset;
pub(crate) mod service_backends;
pub mod topology;
mod unrouted;
