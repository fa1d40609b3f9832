//! Spawns `lithos_knot` with its command line, file descriptors and a minimal environment, which includes the
//! descriptor number of the start channel.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use crate::lithos::instance;
use crate::lithos::knot::message::{DIE_WITH_TREE, INSTANCE, START_FD};
use crate::lithos::log::umask::UMASK;
use crate::lithos::tree::lifecycle::Instance;
use crate::sys::passing::Passage;
use crate::sys::process::{self, Child};

/// The environment variables that `lithos_knot` inherits from the supervisor.
const PASSED: [&str; 4] = ["TERM", "RUST_LOG", "RUST_BACKTRACE", UMASK];

/// Spawns `lithos_knot` processes with the settings that all containers share.
#[derive(Debug)]
pub struct Launcher {
    /// The path of the `lithos_knot` executable.
    pub knot: PathBuf,
    /// The absolute path of the master file.
    pub master: PathBuf,
    /// Logging options, appended after the other command-line arguments.
    pub options: Vec<String>,
    /// Whether containers are stopped when the supervisor dies.
    pub die_with_tree: bool,
    /// The signals that the supervisor ignores but containers must not ignore. Bit `n - 1` represents signal
    /// `n`.
    pub ignored: u64,
}

impl Launcher {
    /// Builds the `lithos_knot` command line for `instance`. The leading arguments are a stable interface and
    /// must not change.
    fn arguments(&self, instance: &Instance) -> Vec<OsString> {
        let mut argv: Vec<OsString> = vec![self.knot.clone().into()];
        argv.extend(["--name", &instance.name, "--master"].map(OsString::from));
        argv.push(self.master.clone().into());
        let shown = instance::Instance::shown(&instance.json);
        argv.extend(["--config", shown.as_ref().unwrap_or(&instance.json)].map(OsString::from));
        argv.extend(self.options.iter().map(OsString::from));
        argv
    }

    fn environment(&self, instance: &Instance, channel: i32) -> Vec<(OsString, OsString)> {
        let passed = PASSED
            .iter()
            .filter_map(|name| Some((OsString::from(name), std::env::var_os(name)?)));
        let number = (START_FD.into(), channel.to_string().into());
        let dies = self.die_with_tree.then(|| (DIE_WITH_TREE.into(), "1".into()));
        let json = (INSTANCE.into(), (&instance.json).into());
        passed.chain([number, json]).chain(dies).collect()
    }

    /// Spawns `lithos_knot` for `instance` with the given listening sockets. Returns the child and a
    /// non-blocking channel for its messages.
    ///
    /// Fails if file descriptors or processes are exhausted, or if the program cannot be executed.
    pub fn start(
        &self,
        instance: &Instance,
        sockets: &[(BorrowedFd<'_>, i32)],
    ) -> io::Result<(Child, Passage)> {
        let (ours, theirs) = Passage::pair()?;
        let channel = sockets.iter().map(|(_, number)| number + 1).fold(3, i32::max);
        let first = [(theirs.as_fd(), channel)];
        let descriptors: Vec<_> = first.iter().chain(sockets).copied().collect();
        let child = process::spawn(&process::Start {
            program: &self.knot,
            argv: &self.arguments(instance),
            env: &self.environment(instance, channel),
            descriptors: &descriptors,
            ignored: self.ignored,
        });
        let child = child
            .map_err(|e| io::Error::new(e.kind(), format!("cannot execute {}: {e}", self.knot.display())))?;
        Ok((child, ours.impatient()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_begins_as_the_contract_says() {
        let launcher = Launcher {
            knot: "/usr/bin/lithos_knot".into(),
            master: "/etc/lithos/master.yaml".into(),
            options: vec!["--log-stderr".into()],
            die_with_tree: false,
            ignored: 0,
        };
        let instance = Instance {
            name: "app/web.0".into(),
            json: "{}".into(),
            image: None,
            restart_timeout: 0,
            backoff: None,
            waits: false,
            silent: false,
            output_log: None,
            ports: Vec::new(),
            address: None,
            places: Some(Vec::new()),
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
        assert!(names
            .iter()
            .all(|name| PASSED.iter().any(|p| name == p) || name == START_FD || name == INSTANCE));
    }
}
