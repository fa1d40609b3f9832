//! Runs guest commands, which are programs executed inside the root filesystem being built.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::builder::{Builder, NO_BASE};
use super::guest::{self, Guest, Outcome};
use super::network;
use crate::config::logins::without_logins;
use crate::vagga::failure::Failure;
use crate::vagga::session;

/// If this environment variable is set and not empty, error messages for failed commands include the
/// command's environment.
pub const SHOW_ENVIRON: &str = "VAGGA_DEBUG_CMDENV";

/// A program to run inside the root filesystem being built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestCommand {
    /// The program and its arguments. A program name without a slash is looked up in the build's `PATH`.
    pub argv: Vec<OsString>,
    /// Working directory inside the container. Defaults to `/work`.
    pub work_dir: PathBuf,
    /// Environment variables added to the builder's environment.
    pub environ: BTreeMap<String, String>,
    /// UID inside the container.
    pub user_id: u32,
    /// GID inside the container.
    pub group_id: u32,
    pub supplementary_gids: Vec<u32>,
    /// If set, the command runs in a nested user namespace in which `user_id` maps to this container UID.
    pub external_user_id: Option<u32>,
    /// Whether to run in the build's isolated network namespace, which has only a loopback interface.
    pub isolate_network: bool,
    /// Whether the project directory is unmounted, as it is for Dockerfile commands. No project paths need to
    /// be masked in that case.
    pub alone: bool,
    /// Whether `fsync` and related calls are turned into no-ops. An interrupted build is discarded anyway, so
    /// package managers need not wait for the disk.
    pub skip_sync: bool,
    /// Whether stderr is also captured when stdout is captured.
    pub capture_errors: bool,
}

impl GuestCommand {
    /// Creates a command that runs as UID 0 in `/work` with the host's network.
    pub fn new<I>(argv: I) -> GuestCommand
    where
        I: IntoIterator,
        I::Item: Into<OsString>,
    {
        GuestCommand {
            argv: argv.into_iter().map(Into::into).collect(),
            work_dir: "/work".into(),
            environ: BTreeMap::new(),
            user_id: 0,
            group_id: 0,
            supplementary_gids: Vec::new(),
            external_user_id: None,
            isolate_network: false,
            alone: false,
            skip_sync: false,
            capture_errors: false,
        }
    }

    /// Creates the command `/bin/sh -exc SCRIPT`.
    pub fn shell(script: &str) -> GuestCommand {
        GuestCommand::new(["/bin/sh", "-exc", script])
    }

    /// Formats the command line for messages. Quotes arguments where necessary and truncates long output.
    pub fn display(&self) -> String {
        const MAX: usize = 300;
        let mut text = String::new();
        for word in &self.argv {
            let word = word.to_string_lossy();
            let word = without_logins(&word);
            let plain = !word.is_empty()
                && word
                    .chars()
                    .all(|c| c.is_alphanumeric() || "-_./=:+,@%".contains(c));
            if !text.is_empty() {
                text.push(' ');
            }
            match plain {
                true => text.push_str(&word),
                false => text.push_str(&format!("{word:?}")),
            }
        }
        if let Some((cut, _)) = text.char_indices().nth(MAX) {
            text.truncate(cut);
            text.push('…');
        }
        text
    }
}

impl Builder<'_> {
    /// Runs a command in the root filesystem and forwards its output to stderr. Fails if the exit code is not
    /// 0.
    pub fn run(&mut self, c: &GuestCommand) -> Result<(), Failure> {
        self.guest(c, false).map(|_| ())
    }

    /// Runs a command in the root filesystem and returns its stdout. Fails if the exit code is not 0.
    pub fn output_of(&mut self, c: &GuestCommand) -> Result<Vec<u8>, Failure> {
        self.guest(c, true)
    }

    /// Runs a command and returns its stdout and whether it exited with code 0.
    pub fn answer_of(&mut self, c: &GuestCommand) -> Result<(Vec<u8>, bool), Failure> {
        let outcome = self.outcome(c, true)?;
        Ok((outcome.output, outcome.code == 0))
    }

    /// Runs a command like `run`, but returns `false` instead of failing if the command exits with `code`.
    pub fn run_unless(&mut self, c: &GuestCommand, code: u8) -> Result<bool, Failure> {
        match self.outcome(c, false)?.code {
            0 => Ok(true),
            found if found == code => Ok(false),
            found => Err(self.failed(c, found)),
        }
    }

    fn guest(&mut self, c: &GuestCommand, capture: bool) -> Result<Vec<u8>, Failure> {
        let outcome = self.outcome(c, capture)?;
        match outcome.code {
            0 => Ok(outcome.output),
            code => Err(self.failed(c, code)),
        }
    }

    fn failed(&self, c: &GuestCommand, code: u8) -> Failure {
        let (note, ended) = (self.environ_note(c), ended(code));
        Failure::new(format!("command {} {ended}{note}", c.display()))
    }

    fn environ_of(&self, c: &GuestCommand) -> BTreeMap<String, String> {
        let mut environ = self.environ.clone();
        environ.extend(c.environ.clone());
        environ
    }

    fn environ_note(&self, c: &GuestCommand) -> String {
        environ_note(&self.environ_of(c), std::env::var_os(SHOW_ENVIRON))
    }

    fn outcome(&mut self, c: &GuestCommand, capture: bool) -> Result<Outcome, Failure> {
        let name = c
            .argv
            .first()
            .ok_or_else(|| Failure::new("the command is empty; specify a program to run in this step"))?;
        let environ = self.environ_of(c);
        let search = environ.get("PATH").map(String::as_str).unwrap_or_default();
        let program = guest::find_program(&self.root, Path::new(name), search)?;
        if c.isolate_network && self.network.is_none() {
            self.network = Some(network::isolated()?);
        }
        let mut environ = environ.into_iter().map(|(k, v)| (k.into(), v.into())).collect();
        let mut plan = guest::plan(self.root.path());
        plan.ops
            .extend(session::agent_for_builds(&self.project.settings, &mut environ));
        let outcome = Guest {
            command: c,
            program: program.clone(),
            environ: environ.into_iter().collect(),
            plan,
            project: self.project,
            ids: self.ids,
            network: self
                .network
                .as_ref()
                .filter(|_| c.isolate_network)
                .map(AsFd::as_fd),
        }
        .run(capture, &mut self.progress);
        guest::make_blocking();
        // Suggest a base system only if the shell is missing. Another missing program may just be a typo.
        let has_shell = || self.root.stat(SHELL).is_ok();
        outcome.map_err(|e| {
            let failure = Failure::new(format!("{}{}", e.message, self.environ_note(c)));
            match program == Path::new(SHELL) && !has_shell() {
                true => failure.with_hint(NO_BASE),
                false => failure,
            }
        })
    }
}

/// Describes an exit code for error messages.
fn ended(code: u8) -> String {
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
pub fn environ_note(environ: &BTreeMap<String, String>, wanted: Option<OsString>) -> String {
    match wanted.filter(|value| !value.is_empty()) {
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
    fn ends_are_named_with_their_signal() {
        assert_eq!(ended(1), "exited with code 1");
        assert_eq!(ended(137), "exited with code 137 (killed by signal 9)");
        assert_eq!(ended(255), "exited with code 255");
    }

    #[test]
    fn words_are_quoted_when_needed() {
        assert_eq!(
            GuestCommand::shell("echo hi").display(),
            "/bin/sh -exc \"echo hi\""
        );
        assert_eq!(GuestCommand::new(["true", ""]).display(), "true \"\"");
    }
}
