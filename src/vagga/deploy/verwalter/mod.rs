//! Runs the `verwalter` program, which handles all communication with the cluster.

mod shared_connection;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use common::application::command_data::ApplicationDescription;
use common::application::command_line::{ApplicationCommand, ClusterAccess, ConnectOptions, DescribeOptions};
use common::application::deploy_arguments::DeployArguments;
use common::application::process::DeployedApplication;
use common::cli::ToArgs;
use common::daemon::executable;
use common::lithos_config::checkout::{ConflictsByVolume, FileTree};
use common::secrets::SecretFingerprints;
use serde::de::DeserializeOwned;
use sys::process::{ChildWaitOptions, ChildWaitStatus, ProcessSpawnOptions, spawn, wait};

use super::verwalter::shared_connection::SharedSshConnection;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::sandbox;
use vagga_project::config::settings_files;

/// The `verwalter` program, and the options with which it reaches the cluster.
pub struct VerwalterInvocation {
    pub program: PathBuf,
    access: ClusterAccess,
    is_for_upload: bool,
    connection: OnceCell<SharedSshConnection>,
    fingerprints: OnceCell<SecretFingerprints>,
}

impl VerwalterInvocation {
    /// Finds `verwalter` next to vagga or in `PATH`, and selects the cluster of the project in `root`.
    pub fn new(root: &Path) -> Result<VerwalterInvocation, VaggaError> {
        let settings = settings_files::read_cluster(root)?;
        let missing = |name: &str, example: &str| {
            VaggaError::new(format!("--on needs the setting {name}"))
                .with_exit(exit::CONFIG)
                .with_hint(format!(
                    "add `{name}: {example}` to ~/.vagga.yaml, or create a cluster with `verwalter setup USER@HOST`"
                ))
        };
        if settings.destinations.is_empty() {
            return Err(missing("deploy-to", "[ssh://NODE]"));
        }
        let key = settings.key.as_ref();
        let key = key.ok_or_else(|| missing("deploy-key", "~/.ssh/id_ed25519"))?;
        std::fs::File::open(key).map_err(|e| {
            VaggaError::io("read the deploy key", key, &e).with_hint("check deploy-key in ~/.vagga.yaml")
        })?;
        VerwalterInvocation::with_access(ClusterAccess {
            destinations: settings.destinations,
            key: settings.key,
            known_hosts: settings.known_hosts,
        })
    }

    pub fn with_access(access: ClusterAccess) -> Result<VerwalterInvocation, VaggaError> {
        let program = find_program().ok_or_else(|| {
            VaggaError::new("--on needs the program verwalter, which is neither next to vagga nor in PATH")
                .with_hint("install verwalter from the same release as vagga")
        })?;
        Ok(VerwalterInvocation {
            program,
            access,
            is_for_upload: false,
            connection: OnceCell::new(),
            fingerprints: OnceCell::new(),
        })
    }

    /// Turns off SSH's slow compression, because verwalter compresses images itself.
    pub fn for_upload(self) -> VerwalterInvocation {
        VerwalterInvocation {
            is_for_upload: true,
            ..self
        }
    }

    /// Returns the options with which a child process reaches the cluster while this value exists.
    pub fn shared_access(&self) -> Result<ClusterAccess, VaggaError> {
        let mut access = self.access.clone();
        if self.connection.get().is_none() && access.destinations.iter().any(|to| to.starts_with("ssh://")) {
            let options = ConnectOptions {
                access: access.clone(),
                no_compression: self.is_for_upload,
            };
            let started = SharedSshConnection::start(&self.program, &options)?;
            self.connection.get_or_init(|| started);
        }
        if let Some(connection) = self.connection.get() {
            access.destinations = vec![connection.destination.clone()];
        }
        Ok(access)
    }

    /// Returns the arguments of `verwalter app SUBCOMMAND`.
    pub fn app_arguments(
        &self,
        subcommand: &str,
        application: &str,
        options: impl ToArgs,
    ) -> Result<Vec<String>, VaggaError> {
        Ok(app_arguments(
            subcommand,
            self.shared_access()?,
            application,
            options,
        ))
    }

    pub fn app(
        &self,
        subcommand: &str,
        application: &str,
        options: impl ToArgs,
    ) -> Result<Command, VaggaError> {
        let mut command = Command::new(&self.program);
        command.args(self.app_arguments(subcommand, application, options)?);
        Ok(command)
    }

    /// Runs the command `deploy` of `program`, which reads the images with their `ids`.
    pub fn deploy(
        &self,
        program: &Path,
        mut arguments: DeployArguments,
        ids: &ContainerIdMaps,
    ) -> Result<ChildWaitStatus, VaggaError> {
        arguments.access = self.shared_access()?;
        run_with_image_ids(
            program,
            &[vec!["deploy".into()], arguments.to_args()].concat(),
            ids,
        )
    }

    /// Returns the release that `application` runs. verwalter prints the reason for a failure.
    pub fn describe(&self, application: &str) -> Result<DeployedApplication, VaggaError> {
        let command = self.app("describe", application, DescribeOptions { files: true })?;
        let description: ApplicationDescription =
            self.query(command, "", application, "the running release")?;
        if let Some(fingerprints) = description.fingerprints {
            self.fingerprints.get_or_init(|| fingerprints);
        }
        Ok(description.deployed)
    }

    /// The result is cached, because one invocation serves one application and its copies, which share their key.
    pub fn fingerprints(&self, application: &str) -> Result<&SecretFingerprints, VaggaError> {
        if let Some(fingerprints) = self.fingerprints.get() {
            return Ok(fingerprints);
        }
        let command = self.app("fingerprint-key", application, ())?;
        let fingerprints = self.query(command, "", application, "the fingerprint key")?;
        Ok(self.fingerprints.get_or_init(|| fingerprints))
    }

    /// Returns the files that both a service and the `trees` of a new release have changed.
    pub fn find_conflicts(
        &self,
        application: &str,
        trees: &BTreeMap<&String, &FileTree>,
    ) -> Result<ConflictsByVolume, VaggaError> {
        let input = serde_json::json!(trees).to_string();
        let command = self.app("conflicts", application, ())?;
        self.query(command, &input, application, "the changed files")
    }

    /// Runs `command` with `input` on its standard input.
    pub fn run_piped(&self, mut command: Command, input: &str) -> Result<Output, VaggaError> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().with_path("run", &self.program)?;
        // verwalter reads all input before it prints anything. If it exits earlier, its status shows the failure.
        let _ = child
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output().with_path("run", &self.program)
    }

    /// Returns the JSON output of `command`. `subject` names that output in errors.
    pub fn query<T: DeserializeOwned>(
        &self,
        command: Command,
        input: &str,
        application: &str,
        subject: &str,
    ) -> Result<T, VaggaError> {
        let output = self.run_piped(command, input)?;
        if !output.status.success() {
            let message = format!("cannot get {subject} of {application}; see the error above");
            // `deploy` exits with this code whenever verwalter cannot reach the cluster or is refused.
            return Err(VaggaError::new(message).with_exit(1));
        }
        serde_json::from_slice(&output.stdout).map_err(|e| {
            VaggaError::new(format!("cannot read {subject} of {application}: {e}"))
                .with_hint("install vagga and verwalter from the release that the nodes run")
        })
    }

    /// Replaces vagga with `verwalter app SUBCOMMAND`, which then has the terminal and receives all signals.
    pub fn exec_app(&self, subcommand: &str, application: &str, options: impl ToArgs) -> VaggaError {
        let arguments = app_arguments(subcommand, self.access.clone(), application, options);
        VaggaError::io(
            "run",
            &self.program,
            &Command::new(&self.program).args(arguments).exec(),
        )
    }
}

fn app_arguments(
    subcommand: &str,
    access: ClusterAccess,
    application: &str,
    options: impl ToArgs,
) -> Vec<String> {
    let application = application.into();
    let command = ApplicationCommand {
        access,
        application,
        options,
    };
    [vec!["app".into(), subcommand.into()], command.to_args()].concat()
}

fn find_program() -> Option<PathBuf> {
    executable::sibling("verwalter")
        .ok()
        .or_else(|| sys::host_program::find("verwalter"))
}

/// Returns the applications in this workstation's cluster directory, for shell completion.
pub fn known_applications() -> Vec<String> {
    let output = find_program().and_then(|program| {
        Command::new(program)
            .args(["--complete", "applications"])
            .output()
            .ok()
    });
    let names = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&names)
        .lines()
        .map(String::from)
        .collect()
}

/// Runs a program with the UID and GID maps of an image. The program can then read every exported file, and
/// sees the same file owners as the container.
pub fn run_with_image_ids(
    program: &Path,
    arguments: &[String],
    ids: &ContainerIdMaps,
) -> Result<ChildWaitStatus, VaggaError> {
    // Duplicate stdout now, because it is redirected to stderr in the namespaced child process.
    let out = io::stdout().as_fd().try_clone_to_owned();
    let out = out.map_err(|e| VaggaError::new(format!("cannot use stdout: {e}")))?;
    let name = program.file_name().map(OsString::from);
    let start = ProcessSpawnOptions {
        program,
        argv: &Vec::from_iter(name.into_iter().chain(arguments.iter().map(OsString::from))),
        env: &Vec::from_iter(std::env::vars_os()),
        descriptors: &[(out.as_fd(), 1)],
        signals_to_reset: 0,
    };
    sandbox::run(ids, || {
        match spawn(&start).and_then(|child| wait(Some(child.pid), ChildWaitOptions::default())) {
            Ok(Some((_, ChildWaitStatus::Exited(code)))) => code,
            Ok(_) => 1,
            Err(e) => {
                common::report!("{}: {e}", program.display());
                1
            }
        }
    })
}
