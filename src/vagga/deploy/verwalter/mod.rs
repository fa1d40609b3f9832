//! Runs the `verwalter` program, which handles all communication with the cluster.

mod shared_connection;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use common::application::process::DeployedApplication;
use common::daemon::executable;
use common::lithos_config::checkout::{ConflictsByVolume, FileTree};
use common::secrets::SecretFingerprints;
use serde::Deserialize;
use sys::process::{ChildWaitOptions, ChildWaitStatus, ProcessSpawnOptions, spawn, wait};

use super::verwalter::shared_connection::SharedSshConnection;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::sandbox;
use vagga_project::config::settings_files;

fn unreadable_output(subject: &str, application: &str, error: &serde_json::Error) -> VaggaError {
    VaggaError::new(format!("cannot read {subject} of {application}: {error}"))
        .with_hint("install vagga and verwalter from the release that the nodes run")
}

/// The `verwalter` program, and the options with which it reaches the cluster.
pub struct VerwalterInvocation {
    pub program: PathBuf,
    destinations: Vec<String>,
    /// The options `--key` and `--known-hosts`.
    credentials: Vec<OsString>,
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
        VerwalterInvocation::with_destinations(&settings.destinations, key, settings.known_hosts.as_deref())
    }

    pub fn with_destinations(
        destinations: &[String],
        key: &Path,
        known_hosts: Option<&Path>,
    ) -> Result<VerwalterInvocation, VaggaError> {
        let program = find_program().ok_or_else(|| {
            VaggaError::new("--on needs the program verwalter, which is neither next to vagga nor in PATH")
                .with_hint("install verwalter from the same release as vagga")
        })?;
        let mut credentials = vec!["--key".into(), key.into()];
        credentials.extend(
            known_hosts
                .iter()
                .flat_map(|file| ["--known-hosts".into(), file.into()]),
        );
        Ok(VerwalterInvocation {
            program,
            destinations: destinations.into(),
            credentials,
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
    pub fn options(&self) -> Result<Vec<OsString>, VaggaError> {
        let mut direct = self.options_for(&self.destinations);
        let connection = match self.connection.get() {
            Some(connection) => connection,
            None if self.destinations.iter().any(|to| to.starts_with("ssh://")) => {
                direct.extend(self.is_for_upload.then(|| "--no-compression".into()));
                let started = SharedSshConnection::start(&self.program, &direct)?;
                self.connection.get_or_init(|| started)
            }
            None => return Ok(direct),
        };
        Ok(self.options_for(std::slice::from_ref(&connection.destination)))
    }

    fn options_for(&self, destinations: &[String]) -> Vec<OsString> {
        let to = destinations.iter().flat_map(|to| ["--to".into(), to.into()]);
        to.chain(self.credentials.iter().cloned()).collect()
    }

    /// Returns the command `verwalter app SUBCOMMAND`, to which the caller adds the remaining arguments.
    pub fn app(&self, subcommand: &str) -> Result<Command, VaggaError> {
        let mut command = Command::new(&self.program);
        command.args(["app", subcommand]).args(self.options()?);
        Ok(command)
    }

    /// Returns the release that `application` runs. verwalter prints the reason for a failure.
    pub fn describe(&self, application: &str) -> Result<DeployedApplication, VaggaError> {
        let subject = "the running release";
        let description: serde_json::Value = self.query("describe", &["--files"], application, subject)?;
        if let Ok(fingerprints) = SecretFingerprints::deserialize(&description["fingerprints"]) {
            self.fingerprints.get_or_init(|| fingerprints);
        }
        DeployedApplication::deserialize(&description)
            .map_err(|e| unreadable_output(subject, application, &e))
    }

    /// The result is cached, because one invocation serves one application and its copies, which share their key.
    pub fn fingerprints(&self, application: &str) -> Result<&SecretFingerprints, VaggaError> {
        if let Some(fingerprints) = self.fingerprints.get() {
            return Ok(fingerprints);
        }
        let fingerprints = self.query("fingerprint-key", &[], application, "the fingerprint key")?;
        Ok(self.fingerprints.get_or_init(|| fingerprints))
    }

    /// Returns the JSON output of `verwalter app SUBCOMMAND`. `subject` names that output in errors.
    pub fn query<T: serde::de::DeserializeOwned>(
        &self,
        subcommand: &str,
        options: &[&str],
        application: &str,
        subject: &str,
    ) -> Result<T, VaggaError> {
        let mut command = self.app(subcommand)?;
        command.args(options);
        self.read_output(command, "", application, subject)
    }

    /// Returns the files that both a service and the `trees` of a new release have changed.
    pub fn find_conflicts(
        &self,
        application: &str,
        trees: &BTreeMap<&String, &FileTree>,
    ) -> Result<ConflictsByVolume, VaggaError> {
        let input = serde_json::json!(trees).to_string();
        self.read_output(self.app("conflicts")?, &input, application, "the changed files")
    }

    fn read_output<T: serde::de::DeserializeOwned>(
        &self,
        mut command: Command,
        input: &str,
        application: &str,
        subject: &str,
    ) -> Result<T, VaggaError> {
        command
            .arg(application)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.spawn().with_path("run", &self.program)?;
        // verwalter reads all input before it prints anything. If it exits earlier, its status shows the failure.
        let _ = child
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(input.as_bytes()));
        let output = child.wait_with_output().with_path("run", &self.program)?;
        if !output.status.success() {
            let message = format!("cannot get {subject} of {application}; see the error above");
            // `deploy` exits with this code whenever verwalter cannot reach the cluster or is refused.
            return Err(VaggaError::new(message).with_exit(1));
        }
        serde_json::from_slice(&output.stdout).map_err(|e| unreadable_output(subject, application, &e))
    }

    /// Replaces vagga with `verwalter app SUBCOMMAND`, which then has the terminal and receives all signals.
    pub fn exec_app(&self, subcommand: &str, arguments: &[String]) -> VaggaError {
        let mut command = Command::new(&self.program);
        command
            .args(["app", subcommand])
            .args(self.options_for(&self.destinations));
        VaggaError::io("run", &self.program, &command.args(arguments).exec())
    }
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
                common::report!("{}: {e}", program.display());
                1
            }
        }
    })
}
