//! Runs build commands, which are programs executed inside the root filesystem being built.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use common::config::redact::redact_url_credentials;
use common::container::MountOperation;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::builder::{ImageBuilder, NO_BASE_SYSTEM_HINT};
use super::guest::{self, BuildCommandLauncher, BuildCommandOutput};
use crate::container::host_integration;

/// If this environment variable is set and not empty, error messages for failed commands include the
/// command's environment.
pub const DEBUG_ENVIRON_VAR: &str = "VAGGA_DEBUG_CMDENV";

/// A program to run inside the root filesystem being built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InContainerBuildCommand {
    /// The program and its arguments. A program name without a slash is looked up in the build's `PATH`.
    pub argv: Vec<OsString>,
    /// The command line to show in messages, if `argv` contains one of vagga's internal scripts.
    pub displayed_argv: Option<Vec<OsString>>,
    /// Working directory inside the container. Defaults to `/work`.
    pub work_dir: PathBuf,
    /// Environment variables added to the builder's environment.
    pub environ: BTreeMap<String, String>,
    /// Further environment variables, which never appear in messages.
    pub secret_environ: BTreeMap<OsString, OsString>,
    /// UID inside the container.
    pub user_id: u32,
    /// GID inside the container.
    pub group_id: u32,
    pub supplementary_gids: Vec<u32>,
    /// If set, the command runs in a nested user namespace. Inside that namespace its UID is `user_id`, which
    /// maps to this UID of the container.
    pub external_user_id: Option<u32>,
    /// Whether to run in the build's isolated network namespace, which has only a loopback interface.
    pub isolate_network: bool,
    /// Whether the command runs without the project directory mounted at `/work`, as Dockerfile commands do.
    /// In that case, no mounts are needed to hide protected project files from the command.
    pub without_project: bool,
    /// Whether the command has no terminal, as in Docker. A program that would ask a question then uses its default.
    pub without_terminal: bool,
    /// Whether the builder's `SOURCE_DATE_EPOCH` is unset, as in Docker. With that variable, Python writes
    /// hash-based bytecode, which every later `compileall` compiles again.
    pub omits_source_date_epoch: bool,
    /// Whether `fsync` and related calls are turned into no-ops. An interrupted build is discarded anyway, so
    /// package managers need not wait for the disk.
    pub skip_sync: bool,
    /// Whether stderr is also captured when stdout is captured.
    pub capture_stderr: bool,
    /// Further mounts that only this command sees.
    pub mounts: Vec<MountOperation>,
}

impl InContainerBuildCommand {
    /// Creates a command that runs as UID 0 in `/work` with the host's network.
    pub fn new<I>(argv: I) -> InContainerBuildCommand
    where
        I: IntoIterator,
        I::Item: Into<OsString>,
    {
        InContainerBuildCommand {
            argv: argv.into_iter().map(Into::into).collect(),
            displayed_argv: None,
            work_dir: "/work".into(),
            environ: BTreeMap::new(),
            secret_environ: BTreeMap::new(),
            user_id: 0,
            group_id: 0,
            supplementary_gids: Vec::new(),
            external_user_id: None,
            isolate_network: false,
            without_project: false,
            without_terminal: false,
            omits_source_date_epoch: false,
            skip_sync: false,
            capture_stderr: false,
            mounts: Vec::new(),
        }
    }

    /// Creates the command `/bin/sh -exc SCRIPT`.
    pub fn shell(script: &str) -> InContainerBuildCommand {
        InContainerBuildCommand::new(["/bin/sh", "-exc", script])
    }

    /// Formats the command line for messages. Quotes arguments where necessary and truncates long output.
    pub fn display(&self) -> String {
        const MAX_CHARS: usize = 300;
        let mut text = String::new();
        for word in self.displayed_argv.as_ref().unwrap_or(&self.argv) {
            let word = word.to_string_lossy();
            let word = redact_url_credentials(&word);
            let needs_no_quotes = !word.is_empty()
                && word
                    .chars()
                    .all(|c| c.is_alphanumeric() || "-_./=:+,@%".contains(c));
            if !text.is_empty() {
                text.push(' ');
            }
            if needs_no_quotes {
                text.push_str(&word)
            } else {
                text.push_str(&format!("{word:?}"))
            }
        }
        if let Some((cut, _)) = text.char_indices().nth(MAX_CHARS) {
            text.truncate(cut);
            text.push('…');
        }
        text
    }
}

impl ImageBuilder<'_> {
    /// Runs a command in the root filesystem and forwards its output to stderr. Fails if the exit code is not
    /// 0.
    pub fn run(&mut self, c: &InContainerBuildCommand) -> Result<(), VaggaError> {
        self.run_checked(c, false).map(|_| ())
    }

    /// Runs a command in the root filesystem and returns its stdout. Fails if the exit code is not 0.
    pub fn capture_output(&mut self, c: &InContainerBuildCommand) -> Result<Vec<u8>, VaggaError> {
        self.run_checked(c, true)
    }

    /// Writes the output of `command`, which lists `subject`, to `file_name` in the image directory. A failure of the
    /// command is only a warning.
    pub fn save_package_list(
        &mut self,
        command: &InContainerBuildCommand,
        subject: &str,
        file_name: &str,
    ) -> Result<(), VaggaError> {
        match self.capture_output(command) {
            Ok(text) => {
                let path = self.image_dir.join(file_name);
                std::fs::write(&path, text).with_path("write", &path)
            }
            Err(e) => {
                self.progress.warn(&format!(
                    "cannot list {subject}: {e}; only the package list saved with the image is affected, and \
                     the build continues"
                ));
                Ok(())
            }
        }
    }

    /// Runs a command and returns its stdout and whether it exited with code 0.
    pub fn capture_output_and_status(
        &mut self,
        c: &InContainerBuildCommand,
    ) -> Result<(Vec<u8>, bool), VaggaError> {
        let outcome = self.execute(c, true)?;
        Ok((outcome.output, outcome.code == 0))
    }

    /// Runs a command like `run`, but returns `false` instead of failing if the command exits with `code`.
    pub fn run_allowing_exit_code(
        &mut self,
        c: &InContainerBuildCommand,
        code: u8,
    ) -> Result<bool, VaggaError> {
        match self.execute(c, false)?.code {
            0 => Ok(true),
            actual if actual == code => Ok(false),
            actual => Err(self.command_failure(c, actual)),
        }
    }

    fn run_checked(&mut self, c: &InContainerBuildCommand, capture: bool) -> Result<Vec<u8>, VaggaError> {
        let outcome = self.execute(c, capture)?;
        match outcome.code {
            0 => Ok(outcome.output),
            code => Err(self.command_failure(c, code)),
        }
    }

    fn command_failure(&self, c: &InContainerBuildCommand, code: u8) -> VaggaError {
        let (note, exit_description) = (self.environ_note(c), describe_exit(code));
        VaggaError::new(format!("command {} {exit_description}{note}", c.display()))
    }

    fn command_environ(&self, c: &InContainerBuildCommand) -> BTreeMap<String, String> {
        let mut environ = self.environ.clone();
        if c.omits_source_date_epoch {
            environ.remove("SOURCE_DATE_EPOCH");
        }
        environ.extend(c.environ.clone());
        environ
    }

    fn environ_note(&self, c: &InContainerBuildCommand) -> String {
        environ_note(&self.command_environ(c), std::env::var_os(DEBUG_ENVIRON_VAR))
    }

    fn execute(
        &mut self,
        c: &InContainerBuildCommand,
        capture: bool,
    ) -> Result<BuildCommandOutput, VaggaError> {
        let name = c
            .argv
            .first()
            .ok_or_else(|| VaggaError::new("the command is empty; specify a program to run in this step"))?;
        let environ = self.command_environ(c);
        let search_path = environ.get("PATH").map(String::as_str).unwrap_or_default();
        let program = guest::find_program(&self.root, Path::new(name), search_path)?;
        if c.isolate_network && self.network.is_none() {
            self.network = Some(guest::create_isolated_network()?);
        }
        let mut revealed = BTreeMap::new();
        for (name, value) in environ {
            let value = self.project.release.reveal(&value, self.storage.is_private)?;
            revealed.insert(name.into(), value.into());
        }
        let mut environ = revealed;
        environ.extend(c.secret_environ.clone());
        let mut plan = guest::plan(self.root.path());
        plan.ops.extend(host_integration::forward_ssh_agent_to_build(
            &self.project.settings,
            &mut environ,
        ));
        plan.ops.extend(c.mounts.clone());
        let release_checkout = self.release_checkout.as_ref().filter(|_| !c.without_project);
        plan.ops
            .extend(release_checkout.and_then(|copy| copy.git_mount()));
        let outcome = BuildCommandLauncher {
            command: c,
            program: program.clone(),
            environ: environ.into_iter().collect(),
            plan,
            project: self.project,
            storage: self.storage,
            has_release_checkout: release_checkout.is_some(),
            ids: self.ids,
            network: self
                .network
                .as_ref()
                .filter(|_| c.isolate_network)
                .map(AsFd::as_fd),
        }
        .run(capture, &mut self.progress);
        guest::make_blocking();
        // Suggest installing a Linux distribution in the image only if `/bin/sh` is missing. If the shell
        // exists, the name of the missing program may just be a typo.
        let has_shell = || self.root.stat(SHELL).is_ok();
        outcome.map_err(|e| {
            let failure = VaggaError::new(format!("{}{}", e.message, self.environ_note(c)));
            if program == Path::new(SHELL) && !has_shell() {
                failure.with_hint(NO_BASE_SYSTEM_HINT)
            } else {
                failure
            }
        })
    }
}

/// Describes an exit code for error messages.
fn describe_exit(code: u8) -> String {
    match code.checked_sub(128) {
        Some(signal @ 1..=64) => format!("exited with code {code} (killed by signal {signal})"),
        _ => format!("exited with code {code}"),
    }
}

/// The shell that runs build scripts.
const SHELL: &str = "/bin/sh";

/// Formats a command's environment for an error message. Returns an empty string unless `debug_flag` (the
/// value of `VAGGA_DEBUG_CMDENV`) is non-empty, because variables may contain secrets such as proxy
/// passwords.
pub fn environ_note(environ: &BTreeMap<String, String>, debug_flag: Option<OsString>) -> String {
    match debug_flag.filter(|value| !value.is_empty()) {
        Some(_) => {
            let words: Vec<String> = environ.iter().map(|(k, v)| format!("{k}={v:?}")).collect();
            format!("; its environment was: {}", words.join(" "))
        }
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environments_are_shown_on_demand_only() {
        let environ = BTreeMap::from([("A", "1"), ("B", "two words")]).into_iter();
        let environ = environ.map(|(k, v)| (k.to_string(), v.to_string())).collect();
        assert_eq!(environ_note(&environ, None), "");
        assert_eq!(environ_note(&environ, Some("".into())), "");
        let shown = environ_note(&environ, Some("1".into()));
        assert_eq!(shown, "; its environment was: A=\"1\" B=\"two words\"");
    }

    #[test]
    fn exit_description_includes_signal() {
        assert_eq!(describe_exit(1), "exited with code 1");
        assert_eq!(describe_exit(137), "exited with code 137 (killed by signal 9)");
        assert_eq!(describe_exit(255), "exited with code 255");
    }

    #[test]
    fn internal_scripts_are_not_displayed() {
        let mut command = InContainerBuildCommand::new(["python3", "-c", "import pip"]);
        command.displayed_argv = Some(["python3", "-m", "pip"].map(OsString::from).to_vec());
        assert_eq!(command.display(), "python3 -m pip");
    }

    #[test]
    fn words_are_quoted_when_needed() {
        assert_eq!(
            InContainerBuildCommand::shell("echo hi").display(),
            "/bin/sh -exc \"echo hi\""
        );
        assert_eq!(InContainerBuildCommand::new(["true", ""]).display(), "true \"\"");
    }
}
