//! Guest commands: programs that run inside the root being built.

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

/// The variable of the caller that, when it is not empty, puts environments into messages about failed
/// commands.
pub const SHOW_ENVIRON: &str = "VAGGA_DEBUG_CMDENV";

/// One program to run inside the container root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestCommand {
    /// The program and its arguments. A name without slash is searched in the build's `PATH`.
    pub argv: Vec<OsString>,
    /// Working directory inside; `/work` by default.
    pub work_dir: PathBuf,
    /// Variables added to the builder's.
    pub environ: BTreeMap<String, String>,
    /// User id inside.
    pub user_id: u32,
    /// Group id inside.
    pub group_id: u32,
    /// Further groups.
    pub supplementary_gids: Vec<u32>,
    /// Run in a nested user namespace where [`GuestCommand::user_id`] stands for this id of the container.
    pub external_user_id: Option<u32>,
    /// Run in the build's network namespace that has only `lo`.
    pub isolate_network: bool,
    /// The project is not there, see [`alone`](super::dockerfile::alone): nothing of it has to be covered.
    pub alone: bool,
    /// `fsync` and the like do nothing: a package manager need not wait for the disk when an interrupted
    /// build is thrown away anyway.
    pub skip_sync: bool,
    /// Where its output is captured, what it writes to stderr is, too.
    pub capture_errors: bool,
}

impl GuestCommand {
    /// A command with the defaults: user 0, directory `/work`, the host's network.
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

    /// `/bin/sh -exc SCRIPT`
    pub fn shell(script: &str) -> GuestCommand {
        GuestCommand::new(["/bin/sh", "-exc", script])
    }

    /// The command line for messages: words quoted when needed, cut when long.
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
    /// Runs a program inside the root; its output goes to stderr. Fails unless it exits with 0.
    pub fn run(&mut self, c: &GuestCommand) -> Result<(), Failure> {
        self.guest(c, false).map(|_| ())
    }

    /// The same, returning what the program wrote to its stdout.
    pub fn output_of(&mut self, c: &GuestCommand) -> Result<Vec<u8>, Failure> {
        self.guest(c, true)
    }

    /// What the program wrote to its stdout, and whether it exited with 0.
    pub fn answer_of(&mut self, c: &GuestCommand) -> Result<(Vec<u8>, bool), Failure> {
        let outcome = self.outcome(c, true)?;
        Ok((outcome.output, outcome.code == 0))
    }

    /// As [`Builder::run`], but false when the program has exited with `code`.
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
        // A typo in the name of another program needs no base system.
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

/// How a program ended, for messages.
fn ended(code: u8) -> String {
    match code.checked_sub(128) {
        Some(signal @ 1..=64) => format!("exited with code {code} (killed by signal {signal})"),
        _ => format!("exited with code {code}"),
    }
}

/// What scripts are run with.
const SHELL: &str = "/bin/sh";

/// What a message about a failed command says of its environment: nothing, unless [`SHOW_ENVIRON`] asks for
/// it, since values may be secrets (proxies carry passwords).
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
