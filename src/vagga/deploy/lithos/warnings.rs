//! Warns about the settings that `vagga to_lithos` cannot export. The planner checks those of a release.

use std::path::Path;

use common::lithos_config::ConfiguredProcessKind;
use common::service::{CommonCommandOptions, Pid1Mode, RootfsWriteMode, ServiceRestartPolicy};
use vagga_project::config::VaggaContainerConfig;
use vagga_project::config::command::ServiceGroupStopMode;

use super::translate::ResolvedProcess;

pub fn ignored_settings(process: &ResolvedProcess, container: &VaggaContainerConfig) -> Vec<&'static str> {
    let ResolvedProcess { command, info, .. } = process;
    let is_daemon = command.kind == ConfiguredProcessKind::Daemon;
    let any_level = |is_set: fn(&CommonCommandOptions) -> bool| {
        is_set(&info.common) || command.group.is_some_and(|group| is_set(&group.common))
    };
    let may_finish = info.restart == ServiceRestartPolicy::never
        && command
            .group
            .is_some_and(|group| group.mode != ServiceGroupStopMode::stop_on_failure);
    let warnings = [
        (
            info.pid1mode == Pid1Mode::wait_all_children,
            "pid1mode wait-all-children is ignored: the container exits when its main process exits",
        ),
        (
            any_level(|common| common.options.is_some()),
            "options is ignored: arguments are passed unchanged, and VAGGAOPT_… and VAGGACLI_… are not set",
        ),
        (
            container.resolv_conf_path.as_deref() != Some(Path::new("/etc/resolv.conf")),
            "resolv-conf-path is ignored: lithos mounts the node's file at /etc/resolv.conf",
        ),
        (
            container.hosts_file_path.as_deref() != Some(Path::new("/etc/hosts")),
            "hosts-file-path is ignored: lithos mounts the node's file at /etc/hosts",
        ),
        (
            info.supplementary_gids.iter().any(|gid| *gid != info.group_id),
            "supplementary-gids is ignored: the exported process has only one group",
        ),
        (
            info.tty || info.stdin_open,
            "tty and stdin-open are ignored: the process has no input, and may buffer its output",
        ),
        (
            info.pid1mode == Pid1Mode::exec,
            "pid1mode exec is ignored: lithos runs as PID 1 of the container",
        ),
        (
            info.write_mode != RootfsWriteMode::read_only,
            "write-mode is ignored: lithos images are read-only, so add volumes for the paths that must \
             be writable",
        ),
        (
            any_level(|common| !common.prerequisites.is_empty()),
            "prerequisites are not run: deploy their results, or run them with `lithos cmd` first",
        ),
        (
            any_level(|common| common.isolate_network),
            "isolate-network is ignored: the process uses the network of the host or of its sandbox",
        ),
        (
            !info.privileges.ulimits.is_empty() || !info.unset_environ.is_empty(),
            "ulimits and unset-environ are ignored: they apply only in development",
        ),
        (
            info.network.is_some(),
            "network is ignored: the process has no IP address of its own, so make it listen on the port \
             that clients use",
        ),
        (
            is_daemon && info.restart == ServiceRestartPolicy::on_failure,
            "restart on-failure is ignored: lithos restarts a daemon regardless of its exit code",
        ),
        (
            !is_daemon && info.restart != ServiceRestartPolicy::never,
            "restart is ignored: lithos does not retry a job that fails",
        ),
        (
            is_daemon && may_finish,
            "exported as a daemon, which is restarted whenever it exits; set `job: true` if it should run only once",
        ),
        (
            command
                .group
                .is_some_and(|group| group.common.pass_tcp_socket.is_some()),
            "pass-tcp-socket of the group is ignored: set it on the service that accepts the connections",
        ),
    ];
    warnings
        .into_iter()
        .filter_map(|(applies, message)| applies.then_some(message))
        .collect()
}
