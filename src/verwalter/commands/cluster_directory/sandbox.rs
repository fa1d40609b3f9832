//! Writes the lithos sandbox file of an application.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use cluster::subnet::IpSubnet;
use common::config::YamlDocument;
use common::config::keys::{HasConfigSchema, keys};
use common::lithos_config::host_resources::SandboxBridgeConfig;
use common::lithos_config::images::SandboxImageConfig;
use common::lithos_config::sandboxes;
use verwalter_model::secrets_key::PRIVATE_KEY_FILE;
use verwalter_node::host::files::{read_optional, write_file};

use super::yaml_edit::yaml_string;

/// Host IDs from here to 2^31 are outside the ranges of useradd's subordinate IDs and of systemd-nspawn.
const FIRST_HOST_ID: u32 = 2_000_000_000;
const HOST_ID_STEP: u32 = 100_000;
/// Images use IDs up to 65534, which is `nobody`.
const ID_COUNT: u32 = 65_536;

const HOST_IDS_FILE: &str = "host-ids.yaml";

keys! {
    /// The content of `host-ids.yaml`. Volumes outlive their application's sandbox, so its IDs stay reserved.
    pub struct ReservedHostIds {
        /// The first host ID of each application that `verwalter new` has created.
        applications: BTreeMap<String, u32>,
    }
}

impl ReservedHostIds {
    pub fn read(directory: &Path) -> Result<ReservedHostIds, String> {
        let path = directory.join(HOST_IDS_FILE);
        if !path.exists() {
            return Ok(ReservedHostIds {
                applications: BTreeMap::new(),
            });
        }
        common::config::load(&path, &ReservedHostIds::KIND).map_err(|problems| problems.first_line())
    }

    pub fn write(&self, directory: &Path) -> Result<(), String> {
        let mut text = String::from(
            "# Written by `verwalter new`: the first user and group ID of each application on the nodes.\n\
             # Keep the line of a removed application until you have deleted its volumes.\n\
             applications:\n",
        );
        for (name, first_id) in &self.applications {
            text += &format!("  {}: {first_id}\n", yaml_string(name));
        }
        write_file(&directory.join(HOST_IDS_FILE), &text, 0o644)
    }
}

/// The host IDs and the network that are reserved for one application.
pub struct SandboxAllocation {
    pub first_id: u32,
    /// The second byte of the network `10.N.0.0/16`.
    pub network_number: u8,
}

impl SandboxAllocation {
    /// Returns the first IDs and network that no sandbox in `dir` uses. The network contains none of `node_ips`.
    /// The application `name` gets its `reserved` IDs if it has any, and never those of another application.
    pub fn first_free(
        dir: &Path,
        node_ips: &[IpAddr],
        name: &str,
        reserved: &ReservedHostIds,
    ) -> Result<SandboxAllocation, String> {
        let (mut id_maps, mut bridges, mut subnets) = (Vec::new(), Vec::new(), Vec::<IpSubnet>::new());
        let mut used_ips = node_ips.to_vec();
        for file in sandboxes::list(dir).unwrap_or_default() {
            let text = read_optional(&file.path)?.unwrap_or_default();
            let images = SandboxImageConfig::parse(&file.path, text.as_bytes())?;
            id_maps.extend(images.uid_map.into_iter().chain(images.gid_map));
            let document = YamlDocument::parse(&file.name, &text);
            if let Some(SandboxBridgeConfig { bridge, network }) =
                SandboxBridgeConfig::read(&document, &file.path)?
            {
                bridges.push(bridge);
                subnets.extend(network.parse::<IpSubnet>());
                used_ips.extend(network.split('/').next().and_then(|ip| ip.parse::<IpAddr>().ok()));
            }
        }
        let has_free_ids = |first: &u32| {
            let own = *first..first.saturating_add(ID_COUNT);
            let mut others = reserved.applications.iter().filter(|(other, _)| *other != name);
            others.all(|(_, id)| id.abs_diff(*first) >= ID_COUNT)
                && !id_maps
                    .iter()
                    .any(|map| map.contains_outside(*first) || own.contains(&map.outside))
        };
        let is_free_network = |number: &u8| {
            let gateway = IpAddr::V4(Ipv4Addr::new(10, *number, 0, 1));
            let is_inside = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if ip.octets()[..2] == [10, *number]);
            !bridges.contains(&format!("app-{number}"))
                && !used_ips.iter().any(is_inside)
                && (subnets.is_empty() || !IpSubnet::allow(&subnets, gateway))
        };
        let previous_id = reserved.applications.get(name).copied();
        if let Some(id) = previous_id.filter(|id| !has_free_ids(id)) {
            return Err(format!(
                "the volumes of {name:?} belong to the user IDs starting at {id}, but another application \
                 uses those IDs; delete those volumes or change their owner, and remove {name} from \
                 {HOST_IDS_FILE}"
            ));
        }
        let mut candidates = (FIRST_HOST_ID..(1 << 31) - 2 * HOST_ID_STEP).step_by(HOST_ID_STEP as usize);
        let first_id = previous_id.or_else(|| candidates.find(has_free_ids));
        let network_number = (201..=254).chain((100..=200).rev()).find(is_free_network);
        let (first_id, network_number) = first_id.zip(network_number).ok_or_else(|| {
            format!(
                "the sandboxes in {} leave no free user IDs or no free network between 10.100.0.0/16 and \
                 10.254.0.0/16; remove one, or write the sandbox file yourself",
                dir.display()
            )
        })?;
        Ok(SandboxAllocation {
            first_id,
            network_number,
        })
    }

    /// Returns the sandbox file of the application `name`, without the key `application`.
    pub fn sandbox_text(&self, name: &str) -> String {
        let (first_id, number, last_id) = (self.first_id, self.network_number, ID_COUNT - 1);
        let namespace = yaml_string(name);
        format!(
            "# Created by `verwalter new {name}`. After an edit, run `verwalter apply`.
image-dir: /var/lib/lithos/images/{name}
# Do not change the IDs later, because they own the files in the volumes.
uid-map: [{{inside: 0, outside: {first_id}, count: {ID_COUNT}}}]
gid-map: [{{inside: 0, outside: {first_id}, count: {ID_COUNT}}}]
allow-users: [0-{last_id}]
allow-groups: [0-{last_id}]
writable-paths: {{/: /var/lib/lithos-data/{name}}}
allow-exec-volumes: true
bridged-network: {{bridge: app-{number}, network: 10.{number}.0.0/16, default-gateway: 10.{number}.0.1}}
# Every user may listen on every port, as in development.
sysctls: {{net.ipv4.ip_unprivileged_port_start: 0}}
hosts-file: /var/lib/verwalter/hosts/{name}
allow-environ: true
secrets-private-key: {PRIVATE_KEY_FILE}
secrets-namespaces: [{namespace}]
max-pids: 4096
output-format: prefix
output-rotate-size: 20Mi
output-rotate-keep: 5
"
        )
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn a_removed_application_keeps_its_host_ids() {
        let temporary = TestTempDir::new();
        let (directory, blog_id) = (temporary.0.as_path(), FIRST_HOST_ID + HOST_ID_STEP);
        let mut reserved = ReservedHostIds::read(directory).unwrap();
        reserved.applications = [("shop".into(), FIRST_HOST_ID), ("blog".into(), blog_id)].into();
        reserved.write(directory).unwrap();

        let (reserved, dir) = (
            ReservedHostIds::read(directory).unwrap(),
            directory.join("sandboxes"),
        );
        let allocate = |name| SandboxAllocation::first_free(&dir, &[], name, &reserved);
        let blog = allocate("blog").unwrap();
        assert_eq!(blog.first_id, blog_id);
        assert_eq!(allocate("wiki").unwrap().first_id, blog_id + HOST_ID_STEP);

        write_file(&dir.join("copy.yaml"), &blog.sandbox_text("copy"), 0o644).unwrap();
        assert!(allocate("blog").is_err_and(|error| error.contains("another application uses those IDs")));
    }
}
