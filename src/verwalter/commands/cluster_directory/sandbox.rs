//! Writes the lithos sandbox file of an application.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use common::config::keys::{HasConfigSchema, keys};
use common::config::write::to_yaml;
use common::lithos_config::application::SandboxApplicationConfig;
use common::lithos_config::network::{BridgedNetworkConfig, IpNetwork};
use common::lithos_config::sandbox::OutputLogFormat;
use common::lithos_config::{AllowedIdRange, IdMappingConfig, SandboxConfig};
use verwalter_model::distribution::sandbox_rules::parse_directory;
use verwalter_model::secrets_key::PRIVATE_KEY_FILE;
use verwalter_node::host::files::write_file;

/// Host IDs from here to 2^31 are outside the ranges of useradd's subordinate IDs and of systemd-nspawn.
const FIRST_HOST_ID: u32 = 2_000_000_000;
const HOST_ID_STEP: u32 = 100_000;
/// Images use IDs up to 65534, which is `nobody`.
const ID_COUNT: u32 = 65_536;

const HOST_IDS_FILE: &str = "host-ids.yaml";

keys! {
    /// The content of `host-ids.yaml`. Volumes outlive their application's sandbox, so its IDs stay reserved.
    #[derive(Default)]
    pub struct ReservedHostIds {
        /// The first host ID of each application that `verwalter new` has created.
        applications: BTreeMap<String, u32>,
    }
}

impl ReservedHostIds {
    pub fn read(directory: &Path) -> Result<ReservedHostIds, String> {
        let path = directory.join(HOST_IDS_FILE);
        if !path.exists() {
            return Ok(ReservedHostIds::default());
        }
        common::config::load(&path, &ReservedHostIds::KIND).map_err(|problems| problems.first_line())
    }

    pub fn write(&self, directory: &Path) -> Result<(), String> {
        let header = "# Written by `verwalter new`: the first user and group ID of each application on the nodes.\n\
             # Keep the line of a removed application until you have deleted its volumes.\n";
        let text = header.to_owned() + &to_yaml(self)?;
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
        let sandboxes = parse_directory(dir)?;
        let id_maps = Vec::from_iter(
            sandboxes
                .iter()
                .flat_map(|other| other.uid_map.iter().chain(&other.gid_map)),
        );
        let networks = Vec::from_iter(
            sandboxes
                .iter()
                .filter_map(|other| other.bridged_network.as_ref()),
        );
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
            let is_taken = |other: &&BridgedNetworkConfig| {
                other.bridge == format!("app-{number}")
                    || is_inside(&other.network.ip)
                    || other.network.contains(gateway)
            };
            !node_ips.iter().any(is_inside) && !networks.iter().any(is_taken)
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

    /// Returns the sandbox of the new application `name`.
    pub fn sandbox(&self, name: &str) -> SandboxConfig {
        let id_map = vec![IdMappingConfig {
            inside: 0,
            outside: self.first_id,
            count: ID_COUNT,
        }];
        let all_ids = vec![AllowedIdRange {
            start: 0,
            end: ID_COUNT,
        }];
        let address = |host| IpAddr::from([10, self.network_number, 0, host]);
        SandboxConfig {
            image_dir: format!("/var/lib/lithos/images/{name}").into(),
            uid_map: id_map.clone(),
            gid_map: id_map,
            allow_users: all_ids.clone(),
            allow_groups: all_ids,
            writable_paths: [("/".into(), format!("/var/lib/lithos-data/{name}").into())].into(),
            allow_exec_volumes: true,
            bridged_network: Some(BridgedNetworkConfig {
                bridge: format!("app-{}", self.network_number),
                network: IpNetwork {
                    ip: address(0),
                    prefix: 16,
                },
                default_gateway: Some(address(1)),
                after_setup_command: Vec::new(),
            }),
            sysctls: [("net.ipv4.ip_unprivileged_port_start".into(), "0".into())].into(),
            hosts_file: format!("/var/lib/verwalter/hosts/{name}").into(),
            allow_environ: true,
            secrets_private_key: Some(PRIVATE_KEY_FILE.into()),
            secrets_namespaces: vec![name.into()],
            max_pids: Some(4096),
            output_format: OutputLogFormat::Prefix,
            output_rotate_size: Some(20 << 20),
            application: Some(SandboxApplicationConfig::default()),
            ..SandboxConfig::default()
        }
    }
}

/// Returns the first text of the sandbox file of the application `name`.
pub fn sandbox_text(name: &str, sandbox: &SandboxConfig) -> Result<String, String> {
    Ok(format!(
        "# Created by `verwalter new {name}`. After an edit, run `verwalter apply`.\n\
         # Do not change uid-map and gid-map later, because their IDs own the files in the volumes.\n\
         # With these sysctls, every user may listen on every port, as in development.\n{}",
        to_yaml(sandbox)?
    ))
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

        write_file(
            &dir.join("copy.yaml"),
            &sandbox_text("copy", &blog.sandbox("copy")).unwrap(),
            0o644,
        )
        .unwrap();
        assert!(allocate("blog").is_err_and(|error| error.contains("another application uses those IDs")));
    }
}
