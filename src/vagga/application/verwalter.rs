//! Runs the `verwalter` program, which handles all communication with the cluster.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::application::process::DeployedApplication;
use crate::daemon::executable;
use crate::sys::process::{spawn, wait, ChildWaitOptions, ChildWaitStatus, ProcessSpawnOptions};
use crate::vagga::config::VaggaSettings;
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};
use crate::vagga::ids::ContainerIdMaps;
use crate::vagga::sandbox;

/// The `verwalter` program, and the options with which it reaches the cluster.
pub struct VerwalterInvocation {
    pub program: PathBuf,
    /// The options `--to` and `--key`.
    pub options: Vec<OsString>,
}

impl VerwalterInvocation {
    /// Finds `verwalter` next to vagga or in `PATH`, and checks the settings `deploy-to` and `deploy-key`.
    pub fn new(settings: &VaggaSettings) -> Result<VerwalterInvocation, VaggaError> {
        let missing = |name: &str, example: &str| {
            VaggaError::new(format!("--on needs the setting {name}"))
                .with_exit(exit::CONFIG)
                .with_hint(format!(
                    "add `{name}: {example}` to ~/.vagga.yaml, or create a cluster with `verwalter setup USER@HOST`"
                ))
        };
        if settings.deploy_to.is_empty() {
            return Err(missing("deploy-to", "[NODE]"));
        }
        let key = settings.deploy_key.as_ref();
        let key = key.ok_or_else(|| missing("deploy-key", "~/.ssh/id_ed25519"))?;
        std::fs::File::open(key).map_err(|e| {
            VaggaError::io("read the deploy key", key, &e).with_hint("check deploy-key in ~/.vagga.yaml")
        })?;
        let program = executable::sibling("verwalter")
            .ok()
            .or_else(|| crate::vagga::host_program::find("verwalter"))
            .ok_or_else(|| {
                VaggaError::new(
                    "--on needs the program verwalter, which is neither next to vagga nor in PATH",
                )
                .with_hint("install verwalter from the same release as vagga")
            })?;
        let addresses = settings.deploy_to.iter();
        let mut options: Vec<OsString> = addresses.flat_map(|to| ["--to".into(), to.into()]).collect();
        options.extend(["--key".into(), key.into()]);
        Ok(VerwalterInvocation { program, options })
    }

    /// Returns the command `verwalter app SUBCOMMAND`, to which the caller adds the remaining arguments.
    pub fn app(&self, subcommand: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["app", subcommand]).args(&self.options);
        command
    }

    /// Returns the release that `application` runs. verwalter prints the reason for a failure.
    pub fn describe(&self, application: &str) -> Result<DeployedApplication, VaggaError> {
        let mut command = self.app("describe");
        let output = command.arg(application).stderr(Stdio::inherit()).output();
        let output = output.with_path("run", &self.program)?;
        if !output.status.success() {
            let message = format!("cannot get the running release of {application}; see the error above");
            // `_deploy` exits with this code whenever verwalter cannot reach the cluster or is refused.
            return Err(VaggaError::new(message).with_exit(1));
        }
        serde_json::from_slice(&output.stdout).map_err(|e| {
            VaggaError::new(format!("cannot read the running release of {application}: {e}"))
                .with_hint("install vagga and verwalter from the release that the nodes run")
        })
    }

    /// Replaces vagga with `verwalter app SUBCOMMAND`, which then has the terminal and receives all signals.
    pub fn exec_app(&self, subcommand: &str, arguments: &[String]) -> VaggaError {
        VaggaError::io("run", &self.program, &self.app(subcommand).args(arguments).exec())
    }
}

/// Runs a program with the UID and GID maps of an image. The program can then read every exported file, and
/// sees the same file owners as the container.
pub fn run_with_image_ids(
    program: &Path,
    argv: &[OsString],
    ids: &ContainerIdMaps,
) -> Result<ChildWaitStatus, VaggaError> {
    // Duplicate stdout now, because it is redirected to stderr in the namespaced child process.
    let out = io::stdout().as_fd().try_clone_to_owned();
    let out = out.map_err(|e| VaggaError::new(format!("cannot use stdout: {e}")))?;
    let start = ProcessSpawnOptions {
        program,
        argv,
        env: &Vec::from_iter(std::env::vars_os()),
        descriptors: &[(out.as_fd(), 1)],
        signals_to_reset: 0,
    };
    sandbox::run(ids, || {
        match spawn(&start).and_then(|child| wait(Some(child.pid), ChildWaitOptions::default())) {
            Ok(Some((_, ChildWaitStatus::Exited(code)))) => code,
            Ok(_) => 1,
            Err(e) => {
                crate::report!("{}: {e}", program.display());
                1
            }
        }
    })
}
