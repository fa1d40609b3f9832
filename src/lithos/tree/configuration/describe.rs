//! Combines a processes file entry with its container's configuration file into the desired state of each
//! instance. The supervisor's state machine uses the result to decide which containers to start and stop.

use std::net::SocketAddr;
use std::time::Duration;

use common::daemon::page_request::PageUrl;

use crate::config::processes::StartCheckConfig;
use crate::config::sandbox::output_log_name;
use crate::config::{ConfiguredProcess, LithosContainerConfig, SandboxConfig};
use crate::instance::{self, ContainerInstanceName, SubstitutedContainerConfig};
use crate::policy::{self, BridgeAddress};
use crate::tree::lifecycle::{
    DesiredContainerInstance, HostListenSocketSpec, OutputLogFile, RestartBackoffPolicy,
};

/// Builds the desired state of instance number `index` of the processes file entry `entry`. Fails with a
/// message that lists the violated configuration rules.
pub fn describe_instance(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    entry: &ConfiguredProcess,
    index: u32,
    name: ContainerInstanceName,
) -> Result<DesiredContainerInstance, String> {
    let instance = instance::ContainerInstanceConfig::from_entry(entry, index);
    let effective = policy::check(sandbox, container, &instance, &name)
        .map_err(|violations| format!("{name}: {}", policy::join_violations(&violations)))?;
    let backoff = &container.restart_backoff;
    // In the host network, another instance that shares the socket may respond to an HTTP check.
    let http_port = effective
        .ready
        .http_port()
        .filter(|_| sandbox.bridged_network.is_none());
    let port = effective.ready.tcp.or(http_port);
    let is_lithos_port = port.is_some_and(|port| policy::is_lithos_owned_port(&effective, port));
    Ok(DesiredContainerInstance {
        name: name.to_string(),
        json: instance.to_json(),
        image: None,
        restart_timeout: Duration::from_millis(container.restart_timeout),
        backoff: (backoff.max > 0).then_some(RestartBackoffPolicy {
            max: Duration::from_millis(backoff.max),
            jitter: backoff.jitter,
        }),
        max_restarts: container.max_restarts,
        // Always wait for `lithos_knot` to report readiness, even if no readiness check is configured. The
        // instance is then ready once its service process has started, and not already when its container is
        // created.
        reports_readiness: true,
        lacks_readiness_check: is_lithos_port || !has_reliable_readiness_check(container),
        ports: host_sockets(sandbox, container, &effective),
        address: BridgeAddress::for_instance(sandbox, &instance),
        directories: Some(Vec::new()),
        output_log: Some(OutputLogFile {
            name: output_log_name(sandbox.output_log, &name.sandbox, &name.process),
            format: sandbox.output_format,
        }),
        start_check: entry.start_check.as_ref().map(encode_start_check).transpose()?,
        release: entry.release.clone(),
        layer: None,
        stays_exited: !entry.restart_on_success,
    })
}

fn encode_start_check(check: &StartCheckConfig) -> Result<String, String> {
    if let Some(url) = check.urls.iter().find(|url| PageUrl::parse(url).is_none()) {
        return Err(format!(
            "start-check: invalid URL {url:?}; write HOST or HOST/PATH, without a scheme"
        ));
    }
    if check.port.is_none() && !check.urls.is_empty() {
        return Err("start-check: `urls` needs `port`; add the port on which the service listens".into());
    }
    serde_json::to_string(check).map_err(|e| format!("start-check: {e}"))
}

/// Returns whether the container has a readiness check whose result can only come from the currently running
/// process.
///
/// A check that looks for a readiness file is reliable only if the file is in a volume that is deleted with
/// the container. Anywhere else, the file may be left over from an earlier process.
fn has_reliable_readiness_check(container: &LithosContainerConfig) -> bool {
    let Some(ready) = &container.ready else {
        return false;
    };
    ready
        .file
        .as_ref()
        .is_none_or(|file| policy::is_in_private_volume(container, file))
}

/// Returns the listening sockets that must be opened in the host's network namespace.
fn host_sockets(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
    effective: &SubstitutedContainerConfig,
) -> Vec<HostListenSocketSpec> {
    let ids = policy::effective_ids(sandbox, container);
    let (uids, gids) = policy::id_maps(sandbox, container);
    let (uid, gid) = ids.map_or((0, 0), |ids| (ids.uid, ids.gid));
    let uid = policy::to_host_id(uids, uid).unwrap_or(uid);
    let gid = policy::to_host_id(gids, gid).unwrap_or(gid);
    let bridged = sandbox.bridged_network.is_some();
    let host_listeners = effective
        .listeners
        .iter()
        .filter(|listener| !bridged || listener.socket.external);
    host_listeners
        .map(|listener| HostListenSocketSpec {
            address: SocketAddr::new(listener.socket.host, listener.port),
            fd: i32::from(listener.socket.fd),
            options: listener.options(),
            uid,
            gid,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    #[test]
    fn readiness_file_is_reliable_only_in_private_volume() {
        for (keys, expected) in [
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
            assert_eq!(has_reliable_readiness_check(&container), expected, "{keys}");
        }
    }
}
