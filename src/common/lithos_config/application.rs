//! The sandbox key `application`, which hands a sandbox over to verwalter's built-in scheduler.

use std::collections::BTreeMap;

use super::backup::BackupConfig;
use crate::config::ConfigValueSchema;
use crate::config::keys::keys;

const INSTANCE_LIMIT: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 1000 };

keys! {
    /// The settings of an application that only the cluster's owner can choose.
    #[implement(Default)]
    pub struct SandboxApplicationConfig {
        /// Maps each domain, or `DOMAIN/PATH`, to the service that receives its requests. An empty name selects the release's only web service.
        #[key(always_written())]
        domains: BTreeMap<String, String>,
        /// Maps each public `PORT` or `PORT/udp` of the nodes to `SERVICE` or `SERVICE:PORT`.
        ports: BTreeMap<String, String>,
        /// Sends ports 80 and 443 to the services that publish them, instead of Caddy. No other application can have a domain.
        own_proxy: bool,
        /// TCP and UDP ports of its own node that a container can reach, at an `extra_hosts` name with the address `host-gateway`.
        host_ports: Vec<u16>,
        /// If set, all domains show a maintenance page with this text.
        maintenance: Option<String>,
        /// Node that stores the application's volumes and runs the services that use them.
        data: Option<String>,
        /// Nodes that each run one instance of every `replicated` service. The first runs `SERVICE-0`. The list must include `data`.
        replica_nodes: Vec<String>,
        /// Backups of the volumes, or `off`.
        backup: Option<BackupConfig>,
        /// Makes this application a sealed copy of the named one, with its data and secrets. It cannot be changed later.
        copy_of: Option<String>,
        /// Maximum number of instances of all services together.
        #[key(always_written())]
        max_instances: u32 as INSTANCE_LIMIT = 20,
    }
}
