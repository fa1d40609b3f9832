//! Seals a rebuild while the old cluster still responds, so that its workers cannot repeat production's payments and mail.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use cluster::monitoring::{CONFIG_DIR, HEARTBEAT_FILE_NAME};
use common::cli::output::print_line;
use sys::hostnames;
use verwalter_model::application::sites::{example_host, whole_domains};
use verwalter_node::cluster_backup::node_files::{ClusterBackupSetup, RebuildSeal};

use super::ClusterRebuild;
use crate::inventory::{ClusterInventory, known_clusters};
use crate::provision::backup_nodes;
use crate::provision::server::SetupServer;

const HTTPS_PORT: u16 = 443;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

impl ClusterRebuild<'_> {
    /// Needs the restored cluster directory, and must precede the first release.
    pub(super) fn seal_if_old_cluster_responds(&self, setup: &mut ClusterBackupSetup) -> Result<(), String> {
        let evidence = match self.find_old_node() {
            Some(node) => Some(node),
            None => self.find_served_domain()?,
        };
        let Some(name) = evidence else {
            return Ok(());
        };
        print_line(&format!(
            "{name} still responds, so the applications start sealed, and the nodes send no heartbeat"
        ));
        let heartbeat = self.read_downloaded(&format!("{CONFIG_DIR}/{HEARTBEAT_FILE_NAME}"))?;
        setup.seal = Some(RebuildSeal {
            heartbeat_url: heartbeat.map(|url| url.trim().into()),
        });
        backup_nodes::advance_serial(setup);
        self.servers
            .iter()
            .try_for_each(|server| server.install_backup_files(setup))
    }

    /// Searches the clusters that this workstation knows. The secrets key is the only identity that a rebuild keeps.
    fn find_old_node(&self) -> Option<String> {
        let is_same = |node: &SetupServer, key| node.value(key) == self.source.value(key);
        let inventories = known_clusters()
            .into_values()
            .flat_map(|directory| ClusterInventory::read(&directory));
        let mut members = inventories.filter_map(|inventory| {
            let mut nodes = inventory
                .nodes
                .iter()
                .flat_map(|node| SetupServer::probe(&node.ssh));
            nodes.find(SetupServer::is_member)
        });
        let old_node = members.find(|node| {
            is_same(node, "secrets-public-key")
                && !is_same(node, "cluster-key")
                && node.backup_setup().is_none_or(|setup| setup.seal.is_none())
        });
        old_node.map(|node| node.name)
    }

    /// Returns a domain at which a host other than the new servers accepts connections.
    fn find_served_domain(&self) -> Result<Option<String>, String> {
        let mut own_ips = BTreeSet::new();
        for server in self.servers {
            own_ips.extend(server.ips());
            own_ips.extend(resolve(&server.ssh.host()).map(|address| address.ip()));
        }
        let mut domains = BTreeMap::new();
        for settings in self.cluster.local_applications()?.values() {
            for domain in whole_domains(&settings.domains) {
                domains.extend(resolve(&example_host(domain)).map(|address| (address, domain.clone())));
            }
        }
        let served = domains.into_iter().find(|(address, _)| {
            let is_own = address.ip().is_loopback() || own_ips.contains(&address.ip());
            !is_own && TcpStream::connect_timeout(address, CONNECT_TIMEOUT).is_ok()
        });
        Ok(served.map(|(_, domain)| domain))
    }
}

fn resolve(host: &str) -> impl Iterator<Item = SocketAddr> + use<> {
    hostnames::resolve(host, HTTPS_PORT).into_iter().flatten()
}
