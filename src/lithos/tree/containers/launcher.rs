//! Spawns `lithos_knot`, the program that sets up one container, with its command line, file descriptors and
//! a minimal environment. The environment includes the descriptor number of the socket on which `lithos_knot`
//! reports the container's status.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use common::cli::ToArgs;
use sys::fd_passing::FdPassingSocket;
use sys::process::{self, ChildProcess};

use crate::knot::message::{DIE_WITH_TREE, INSTANCE, LAYER, RELEASE, START_CHECK, START_FD};
use crate::knot::options::identifying_arguments;
use crate::log::umask::LOG_UMASK_VAR;
use crate::options::LogOptions;
use crate::tree::lifecycle::DesiredContainerInstance;

/// The environment variables that `lithos_knot` inherits from the supervisor.
const INHERITED_ENV_VARS: [&str; 4] = ["TERM", "RUST_LOG", "RUST_BACKTRACE", LOG_UMASK_VAR];

/// Spawns `lithos_knot` processes with the settings that all containers share.
#[derive(Debug)]
pub struct LithosKnotLauncher {
    /// The path of the `lithos_knot` executable.
    pub knot: PathBuf,
    /// The absolute path of `master.yaml`.
    pub master: PathBuf,
    pub log: LogOptions,
    /// Whether containers are stopped when the supervisor dies.
    pub die_with_tree: bool,
    /// The signals that the supervisor ignores but containers must not ignore. Bit `n - 1` represents signal
    /// `n`.
    pub ignored_signals: u64,
}

impl LithosKnotLauncher {
    /// Builds the `lithos_knot` command line for `instance`.
    fn arguments(&self, instance: &DesiredContainerInstance) -> Vec<OsString> {
        let mut argv: Vec<OsString> = vec![self.knot.clone().into()];
        argv.extend(identifying_arguments(
            &instance.name,
            &self.master,
            &instance.json,
        ));
        argv.extend(self.log.to_args().into_iter().map(OsString::from));
        argv
    }

    fn environment(&self, instance: &DesiredContainerInstance, channel: i32) -> Vec<(OsString, OsString)> {
        let inherited = INHERITED_ENV_VARS
            .iter()
            .filter_map(|name| Some((OsString::from(name), std::env::var_os(name)?)));
        let channel_var = (START_FD.into(), channel.to_string().into());
        let die_with_tree_var = self.die_with_tree.then(|| (DIE_WITH_TREE.into(), "1".into()));
        let json = (INSTANCE.into(), (&instance.json).into());
        let layer = instance.layer.as_ref();
        let layer_var = layer.map(|layer| (LAYER.into(), serde_json::json!(layer).to_string().into()));
        inherited
            .chain([channel_var, json])
            .chain(layer_var)
            .chain(die_with_tree_var)
            .chain(
                instance
                    .release
                    .iter()
                    .map(|release| (RELEASE.into(), release.into())),
            )
            .chain(
                instance
                    .start_check
                    .iter()
                    .map(|check| (START_CHECK.into(), check.into())),
            )
            .collect()
    }

    /// Spawns `lithos_knot` for `instance` with the given listening sockets. Returns the child and a
    /// non-blocking channel for its messages.
    ///
    /// Fails if file descriptors or processes are exhausted, or if the program cannot be executed.
    pub fn start(
        &self,
        instance: &DesiredContainerInstance,
        sockets: &[(BorrowedFd<'_>, i32)],
    ) -> io::Result<(ChildProcess, FdPassingSocket)> {
        let (ours, theirs) = FdPassingSocket::pair()?;
        let channel = sockets.iter().map(|(_, number)| number + 1).fold(3, i32::max);
        let first = [(theirs.as_fd(), channel)];
        let descriptors: Vec<_> = first.iter().chain(sockets).copied().collect();
        let child = process::spawn(&process::ProcessSpawnOptions {
            program: &self.knot,
            argv: &self.arguments(instance),
            env: &self.environment(instance, channel),
            descriptors: &descriptors,
            signals_to_reset: self.ignored_signals,
        });
        let child = child
            .map_err(|e| io::Error::new(e.kind(), format!("cannot execute {}: {e}", self.knot.display())))?;
        Ok((child, ours.into_nonblocking()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_has_stable_prefix_and_environment_is_minimal() {
        let launcher = LithosKnotLauncher {
            knot: "/usr/bin/lithos_knot".into(),
            master: "/etc/lithos/master.yaml".into(),
            log: LogOptions {
                stderr: true,
                level: None,
            },
            die_with_tree: false,
            ignored_signals: 0,
        };
        let instance = DesiredContainerInstance {
            name: "app/web.0".into(),
            json: "{}".into(),
            image: None,
            restart_timeout: std::time::Duration::ZERO,
            backoff: None,
            reports_readiness: false,
            lacks_readiness_check: false,
            ports: Vec::new(),
            address: None,
            directories: Some(Vec::new()),
            ..DesiredContainerInstance::default()
        };
        let expected = [
            "/usr/bin/lithos_knot",
            "--name",
            "app/web.0",
            "--master",
            "/etc/lithos/master.yaml",
            "--config",
            "{}",
            "--log-stderr",
        ];
        assert_eq!(launcher.arguments(&instance), expected);
        let names: Vec<_> = launcher
            .environment(&instance, 7)
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert!(
            names
                .iter()
                .all(|name| INHERITED_ENV_VARS.iter().any(|p| name == p)
                    || name == START_FD
                    || name == INSTANCE)
        );
    }
}
