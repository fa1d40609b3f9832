//! Converts a processes file entry and its container file into the instance descriptions that the lifecycle
//! state machine uses.

use std::net::SocketAddr;

use crate::lithos::config::sandbox::output_log_name;
use crate::lithos::config::{Container, ProcessEntry, Sandbox, Volume};
use crate::lithos::instance::{self, Effective, InstanceName, Listener};
use crate::lithos::policy::{self, BridgeAddress};
use crate::lithos::tree::lifecycle::{Backoff, Instance, OutputLogFile, Port};

/// Builds the description of instance `index` of `entry`. Fails with a message that lists the violated policy
/// rules.
pub fn describe(
    sandbox: &Sandbox,
    container: &Container,
    entry: &ProcessEntry,
    index: u32,
    name: InstanceName,
) -> Result<Instance, String> {
    let instance = instance::Instance::of(entry, index);
    let effective = policy::check(sandbox, container, &instance, &name)
        .map_err(|rules| format!("{name}: {}", policy::joined(&rules)))?;
    let backoff = &container.restart_backoff;
    let port = effective.ready_port;
    let is_kept = port.is_some_and(|port| policy::proves_nothing(&effective, port));
    Ok(Instance {
        name: name.to_string(),
        json: instance.to_json(),
        image: None,
        restart_timeout: container.restart_timeout,
        backoff: (backoff.max > 0).then_some(Backoff {
            max: backoff.max,
            jitter: backoff.jitter,
        }),
        // Wait even without a readiness check: the instance becomes ready when its process runs, not when its
        // container is created.
        waits: true,
        silent: is_kept || !shows_itself(container),
        ports: ports(sandbox, container, &effective),
        address: BridgeAddress::of(sandbox, &instance),
        places: Some(Vec::new()),
        output_log: Some(OutputLogFile {
            name: output_log_name(sandbox.output_log, &name.sandbox, &name.process),
            format: sandbox.output_format,
        }),
    })
}

/// Returns whether the container has a readiness check that reflects the current process.
///
/// A readiness file may be left over from an earlier process unless it is in a volume that is deleted with
/// the container.
fn shows_itself(container: &Container) -> bool {
    let Some(ready) = &container.ready else {
        return false;
    };
    ready.file.as_ref().is_none_or(|file| {
        let around = container
            .volumes
            .iter()
            .filter(|(point, _)| file.starts_with(point));
        let nearest = around.max_by_key(|(point, _)| point.components().count());
        matches!(nearest, Some((_, Volume::Statedir(_) | Volume::Tmpfs(_))))
    })
}

/// Returns the listening sockets that must be opened in the host's network namespace.
fn ports(sandbox: &Sandbox, container: &Container, effective: &Effective) -> Vec<Port> {
    let ids = policy::effective_ids(sandbox, container);
    let (uids, gids) = policy::maps(sandbox, container);
    let (uid, gid) = ids.map_or((0, 0), |ids| (ids.uid, ids.gid));
    let uid = policy::outside(uids, uid).unwrap_or(uid);
    let gid = policy::outside(gids, gid).unwrap_or(gid);
    let bridged = sandbox.bridged_network.is_some();
    let of_host = effective
        .listeners
        .iter()
        .filter(|listener| !bridged || listener.socket.external);
    of_host.map(|listener| port(listener, uid, gid)).collect()
}

fn port(Listener { port, socket }: &Listener, uid: u32, gid: u32) -> Port {
    Port {
        address: SocketAddr::new(socket.host, *port),
        fd: i32::from(socket.fd),
        reuse_addr: socket.reuse_addr,
        reuse_port: socket.reuse_port,
        non_block: socket.set_non_block,
        dual_stack: !socket.ipv6_only,
        backlog: i32::try_from(socket.listen_backlog).unwrap_or(i32::MAX),
        uid,
        gid,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::config;

    #[test]
    fn a_ready_file_counts_when_it_is_of_the_container() {
        for (keys, shows) in [
            ("", false),
            ("ready: {tcp: 80}", true),
            ("ready: {notify: true}", true),
            ("ready: {file: /run/ready}", false),
            ("ready: {file: /run/ready}\nvolumes: {/run: !Statedir}", true),
            (
                "ready: {file: /run/ready}\nvolumes: {/run: !Persistent /srv}",
                false,
            ),
            (
                "ready: {file: /run/a/ready}\nvolumes: {/run: !Statedir, /run/a: !Persistent /srv}",
                false,
            ),
            ("ready: {file: /runs}\nvolumes: {/run: !Statedir}", false),
        ] {
            let container = config::parse("c", format!("executable: /bin/x\n{keys}").as_bytes()).unwrap();
            assert_eq!(shows_itself(&container), shows, "{keys}");
        }
    }
}
