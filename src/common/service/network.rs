//! The address, host names and published ports of a service.

use std::collections::BTreeMap;

use crate::config::keys::keys;
use crate::dns::resolv_conf::ResolverOverrides;

keys! {
    /// Network settings of a service.
    #[derive(Default)]
    pub struct ServiceNetworkConfig {
        /// IP address, from 172.23.0.1 to 172.23.0.253.
        ip: String,
        /// Hostname. Defaults to the name of the service.
        hostname: Option<String>,
        /// Additional host names with their IP addresses, such as aliases of this service. All services of the
        /// group resolve them. In a `keep-running` group, the address `host-gateway` stands for the host.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        hosts: BTreeMap<String, String>,
        /// Names of networks. Two services that both list networks reach each other only if they share one.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        networks: Vec<String>,
        /// Lets the service connect only to other services, and not to the host or the internet.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        internal: bool,
        /// Port forwarding, from host ports to ports of the service.
        ports: BTreeMap<u16, u16>,
        /// Host ports from `ports` that other devices can reach. They listen on 0.0.0.0 instead of 127.0.0.1.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        public_ports: Vec<u16>,
        /// Like `ports`, for UDP.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        udp_ports: BTreeMap<u16, u16>,
        /// Like `public-ports`, for `udp-ports`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        public_udp_ports: Vec<u16>,
        /// Name servers that replace the host's.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        dns: Vec<std::net::IpAddr>,
        /// Search domains that replace the host's.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        dns_search: Vec<String>,
        /// Resolver options that replace the host's, such as `ndots:2`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        dns_opt: Vec<String>,
    }
}

impl ServiceNetworkConfig {
    /// Moves the service and its aliases to the address `ip`.
    pub fn set_address(&mut self, ip: String) {
        let aliases = self.hosts.values_mut().filter(|address| **address == self.ip);
        aliases.for_each(|address| address.clone_from(&ip));
        self.ip = ip;
    }

    pub fn resolver_overrides(&self) -> ResolverOverrides {
        ResolverOverrides {
            servers: self.dns.clone(),
            search: self.dns_search.clone(),
            options: self.dns_opt.clone(),
        }
    }
}
