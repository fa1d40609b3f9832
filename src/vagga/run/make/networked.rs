//! Networking for service groups in which services have their own network namespaces or run as a
//! `!BridgeCommand`. This module determines the namespaces and the name resolution files of each service.

use std::borrow::Cow;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::container::plan::Owner;
use crate::container::{Op, Source};
use crate::vagga::config::{ChildCommand, CommandInfo};
use crate::vagga::failure::Failure;
use crate::vagga::network::forward::Ports;
use crate::vagga::network::gateway::{Gateway, Opened};
use crate::vagga::network::place::Place;
use crate::vagga::network::setup::Spaces;
use crate::vagga::network::topology::Topology;
use crate::vagga::network::{hosts, lookup, NAMESPACES, TABLE, VISIBLE};

use crate::vagga::run::decide::spec::{Lookup, ProcessSpec};

/// Size of the tmpfs that holds the namespace files of a bridge command.
const SIZE: u64 = 1 << 20;

/// The way a service is attached to its group's network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The service uses the host's network.
    Outside,
    /// The service has its own network namespace. The value is its index in the topology.
    Node(usize),
    /// The service runs in the network namespace of the bridge.
    Bridge,
}

/// Returns the effective configuration of a service. A bridge command always runs as root of the network, so
/// its configured IDs are ignored.
pub fn keys(command: &ChildCommand) -> Cow<'_, CommandInfo> {
    match command {
        ChildCommand::Command(info) => Cow::Borrowed(info),
        ChildCommand::BridgeCommand(info) => Cow::Owned(CommandInfo {
            user_id: 0,
            external_user_id: None,
            group_id: 0,
            supplementary_gids: Vec::new(),
            ..info.clone()
        }),
    }
}

/// The virtual network of a service group.
#[derive(Debug)]
pub struct Networked {
    topology: Topology,
    /// The network role of each service, by service index.
    roles: Vec<Role>,
    lookup: Lookup,
    /// The gateway to external hosts, if one has been set up.
    gateway: Option<Opened>,
}

impl Networked {
    /// Plans the network of a group. Returns `None` if all services use the host's network.
    ///
    /// Fails with exit code 121 if the topology is invalid or `isolate` is set.
    pub fn new(children: &[(&str, &ChildCommand)], isolate: bool) -> Result<Option<Networked>, Failure> {
        let mut nodes = 0..;
        let roles: Vec<Role> = children
            .iter()
            .map(|(_, command)| match command {
                ChildCommand::BridgeCommand(_) => Role::Bridge,
                c if c.info().network.is_some() => Role::Node(nodes.next().unwrap_or_default()),
                _ => Role::Outside,
            })
            .collect();
        if roles.iter().all(|role| *role == Role::Outside) {
            return Ok(None);
        }
        if isolate {
            return Err(Failure::new(
                "isolate-network cannot be combined with services that set `network`, or with a \
                 !BridgeCommand; run this group without isolate-network",
            ));
        }
        let topology = Topology::new(
            children
                .iter()
                .filter_map(|(name, c)| Some((*name, c.info().network.as_ref()?))),
        )?;
        let gateway = Gateway::of_caller().open();
        if gateway.is_none() {
            log::info!("services cannot reach external hosts; run `vagga _create_netns` once to allow this");
        }
        let hosts = hosts::text();
        Ok(Some(Networked {
            lookup: Lookup {
                hosts: topology.hosts(&hosts).into_bytes(),
                resolv_conf: gateway.as_ref().and_then(|_| lookup::resolv_conf()),
            },
            gateway,
            topology,
            roles,
        }))
    }

    /// Returns the name resolution files for the service at `index`, or `None` if it uses the host's files.
    pub fn lookup(&self, index: usize) -> Option<&Lookup> {
        match self.roles.get(index)? {
            Role::Outside => None,
            Role::Node(_) | Role::Bridge => Some(&self.lookup),
        }
    }

    /// Opens listening sockets on the host ports that are forwarded to services.
    pub fn ports(&self) -> Ports {
        Ports::open(&self.topology)
    }

    /// Creates the network and gives bridge commands the access that they need to manage it.
    ///
    /// Returns the namespaces of each service (`None` for the host's network) and a handle that keeps the
    /// network alive. Fails with exit code 121.
    pub fn places(&self, processes: &mut [ProcessSpec]) -> Result<(Vec<Option<Place>>, Spaces), Failure> {
        let maps: Vec<_> = self
            .roles
            .iter()
            .zip(processes.iter())
            .filter(|(role, _)| matches!(role, Role::Node(_)))
            .map(|(_, process)| &process.maps)
            .collect();
        let spaces = Spaces::create(&self.topology, &maps, self.gateway.as_ref())?;
        let mut places = Vec::new();
        for (role, process) in self.roles.iter().zip(processes) {
            places.push(self.place(*role, process, &spaces).map_err(|e| {
                Failure::new(format!(
                    "cannot join the network of the services: {e}; check the open file limit \
                     (`ulimit -n`)"
                ))
            })?);
        }
        Ok((places, spaces))
    }

    fn place(&self, role: Role, process: &mut ProcessSpec, spaces: &Spaces) -> io::Result<Option<Place>> {
        match role {
            Role::Outside => Ok(None),
            Role::Node(index) => spaces.place_of(index),
            Role::Bridge => {
                self.equip(process, spaces)?;
                spaces.place_of_bridge().map(Some)
            }
        }
    }

    /// Assigns the bridge's user namespace to a bridge command, and mounts the namespaces of all services as
    /// files in its container.
    fn equip(&self, process: &mut ProcessSpec, spaces: &Spaces) -> io::Result<()> {
        process.enclosure = Some(spaces.bridge_user.try_clone()?);
        let mut files: Vec<(String, OwnedFd)> = vec![("bridge".into(), spaces.bridge.try_clone()?)];
        for (node, space) in self.topology.nodes.iter().zip(&spaces.nodes) {
            files.push((format!("net.{}", node.ip), space.net.try_clone()?));
            files.push((format!("uts.{}", node.ip), space.uts.try_clone()?));
        }
        let dir = |path: &str| Op::Dir {
            path: path.into(),
            mode: 0o755,
            owner: Owner::default(),
        };
        let ops = &mut process.plan.ops;
        ops.extend([
            dir(VISIBLE),
            Op::Tmpfs {
                target: VISIBLE.into(),
                size: Some(SIZE),
                mode: 0o755,
                owner: Owner::default(),
            },
            dir(NAMESPACES),
            Op::File {
                path: TABLE.into(),
                mode: 0o644,
                content: self.topology.table().into_bytes(),
            },
        ]);
        for (name, fd) in files {
            ops.push(Op::Bind {
                source: Source::Host(format!("/proc/self/fd/{}", fd.as_raw_fd()).into()),
                target: format!("{NAMESPACES}/{name}").into(),
                write: true,
            });
            process.mounted.push(fd);
        }
        Ok(())
    }
}
