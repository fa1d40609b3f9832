//! Applies a role to the node: writes the rendered templates, runs the commands and logs each step.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use super::commands::{changes, files, Step};
use super::input::Input;
use super::prepare::Job;
use super::process::Runner;
use super::report::Written;
use super::{exit, refuse, Refusal, ONCE_DAEMONS};
use crate::daemon::ONCE_VARIABLE;
use crate::verwalter::logs::external::Folders;
use crate::verwalter::logs::marker::{Marker, Pointer};
use crate::verwalter::logs::{Logs, Stream, Text};

/// The state of one render of a role while its commands run.
pub struct Session<'a> {
    /// The variables and arguments of this render.
    pub input: &'a Input,
    /// The deployment logs.
    pub logs: &'a Logs,
    /// The open log file of the role.
    pub text: Text,
    /// The directories of external logs that `!PeekLog` may read.
    pub folders: Folders,
    pub runner: Runner,
    /// The last output of the program that failed.
    pub output: String,
    /// The target files that have been written so far.
    pub written: Vec<Written>,
    /// The digests of the `!Condition` directories before the first command of the current render file.
    pub before: BTreeMap<String, Option<String>>,
    /// Whether the current command is inside a `!Condition`.
    pub is_in_condition: bool,
}

impl Session<'_> {
    /// Writes the rendered templates to the paths at which the commands read them. Errors have exit code 81,
    /// and no command has run yet.
    pub fn write(&mut self, jobs: &[Job]) -> Result<(), Refusal> {
        for text in jobs.iter().flat_map(|job| &job.texts) {
            let arrow = format!("{:?} -> {:?}", text.source, text.path);
            let end = if text.text.is_empty() || text.text.ends_with('\n') {
                ""
            } else {
                "\n"
            };
            let log = format!(
                "+++ template start: {arrow} +++\n{}{end}+++ template end: {arrow} +++\n",
                text.text
            );
            self.log(&log);
            let written = match self.input.dry_run {
                true => Ok(()),
                false => write_text(Path::new(&text.path), &text.text),
            };
            written.or_else(|e| refuse(exit::LOGS, format!("{}: {e}", text.path)))?;
        }
        Ok(())
    }

    /// Runs the commands of all render files and stops at the first failure. Errors have exit code 20.
    pub fn run(&mut self, jobs: &[Job]) -> Result<(), Refusal> {
        for job in jobs {
            self.mark(&Marker::ActionStart(job.file.clone()));
            let first = self.written.len();
            let done = self.remember_folders(job);
            let done = done.and_then(|()| job.steps.iter().try_for_each(|step| self.step(step)));
            self.written.extend(job.targets.iter().map(Written::new));
            for written in self.written.iter_mut().skip(first) {
                written.corrects = job.corrects;
            }
            if let Err(why) = &done {
                self.note(&format!("ERROR: {why}"));
            }
            self.mark(&Marker::ActionFinish(job.file.clone()));
            let colon = if self.output.is_empty() { "" } else { ": " };
            done.or_else(|why| {
                refuse(
                    exit::COMMAND,
                    format!("{}: {why}{colon}{}", job.file, self.output),
                )
            })?;
        }
        Ok(())
    }

    /// Records the digests of all `!Condition` directories in `job`. Fails if a directory cannot be read.
    fn remember_folders(&mut self, job: &Job) -> Result<(), String> {
        self.before.clear();
        for step in &job.steps {
            let Step::Condition { folders, .. } = step else {
                continue;
            };
            for folder in folders {
                self.before.insert(folder.clone(), digest(folder)?);
            }
        }
        Ok(())
    }

    fn step(&mut self, step: &Step) -> Result<(), String> {
        let prefix = if self.input.dry_run { "(dry_run) " } else { "" };
        self.note(&format!("{prefix}{step}"));
        if self.input.dry_run {
            return match step {
                Step::Condition { steps, .. } => steps.iter().try_for_each(|step| self.step(step)),
                _ => Ok(()),
            };
        }
        match step {
            Step::Run(words) => self.program(words),
            Step::RunAsRoot(words) if nix::unistd::geteuid().is_root() => self.program(words),
            Step::RunAsRoot(words) => {
                let sudo = ["/usr/bin/sudo", "-n"].map(String::from);
                let words: Vec<String> = sudo.iter().chain(words).cloned().collect();
                self.program(&words)
            }
            Step::Copy { src, dest, mode } => {
                if !files::copy(Path::new(src), Path::new(dest), *mode)? {
                    self.note("The destination is already up to date");
                }
                self.written.push(Written::new(dest));
                Ok(())
            }
            Step::PeekLog(name) => {
                self.peek(name);
                Ok(())
            }
            Step::Split { .. } => self.split(step),
            Step::Clean { pattern, keep_list } => {
                let removed = files::clean(pattern, &files::keep_list(Path::new(keep_list))?)?;
                self.note(&format!("Removed {removed:?}"));
                Ok(())
            }
            Step::Condition { folders, steps } => self.condition(folders, steps),
        }
    }

    fn split(&mut self, step: &Step) -> Result<(), String> {
        let Step::Split {
            src,
            section,
            validate,
            dest,
            mode,
        } = step
        else {
            return Ok(());
        };
        let text = fs::read_to_string(src).map_err(|e| format!("{src}: {e}"))?;
        let sections = files::split(&text, section, validate).map_err(|e| format!("{src}: {e}"))?;
        if sections.is_empty() && !self.input.removes {
            // A file without sections is more often a mistake than a request to remove all files.
            self.note("No sections found; the existing files are left unchanged");
            return Ok(());
        }
        let places = files::place(&sections, dest, *mode)?;
        self.written.extend(places.iter().map(Written::new));
        Ok(())
    }

    fn condition(&mut self, folders: &[String], steps: &[Step]) -> Result<(), String> {
        let mut why = self
            .input
            .unfinished
            .then(|| "The previous render did not finish".to_string());
        for folder in folders {
            if why.is_none() && self.before.get(folder) != Some(&digest(folder)?) {
                why = Some(format!("{folder:?} has changed"));
            }
        }
        match why {
            Some(why) => {
                self.note(&why);
                let was_in_condition = std::mem::replace(&mut self.is_in_condition, true);
                let result = steps.iter().try_for_each(|step| self.step(step));
                self.is_in_condition = was_in_condition;
                result
            }
            None => {
                self.note("Nothing has changed");
                Ok(())
            }
        }
    }

    fn program(&mut self, words: &[String]) -> Result<(), String> {
        let start = self.text.size();
        let environment = [(ONCE_VARIABLE, &*self.once_daemons())];
        let done = self.runner.run(words, &environment, self.text.file());
        if done.is_err() {
            self.output = self.text.tail(start);
        }
        done
    }

    /// Returns the comma-separated daemons that lithos should not start after a boot until they are released.
    /// A `lithos_switch` inside a `!Condition` gets an empty list, because it may not run after the boot to
    /// release them.
    fn once_daemons(&self) -> String {
        let daemons = self
            .input
            .variables
            .get(ONCE_DAEMONS)
            .filter(|_| !self.is_in_condition);
        let daemons = daemons.and_then(|daemons| daemons.as_array());
        let names: Vec<&str> = daemons
            .into_iter()
            .flatten()
            .filter_map(|name| name.as_str())
            .collect();
        names.join(",")
    }

    /// Records the current size of an external log. A failure is logged, but does not fail the role.
    fn peek(&mut self, name: &str) {
        let size = match self.folders.open(name) {
            Ok(file) => file.metadata().map(|m| m.len()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(e) => Err(e),
        };
        match size {
            Ok(size) => {
                self.note(&format!("Log {name:?} has {size} bytes"));
                let pointer = Pointer::External(name.to_string(), size);
                let noted = self
                    .logs
                    .record(&self.input.deployment, &pointer, &Marker::ExternalLog);
                warn(noted);
            }
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                self.note(&format!(
                    "Log {name:?}: this name is not in any log-dirs in sandbox/, or the log is \
                     unreadable; add its directory to log-dirs, or check the file's permissions"
                ));
            }
            Err(e) => self.note(&format!("Log {name:?}: {e}")),
        }
    }

    fn note(&mut self, line: &str) {
        self.log(&format!("{line}\n"));
    }

    /// Appends `text` to the role's log. After a write error, all further output is discarded, so that
    /// commands do not fail when they write to the log.
    fn log(&mut self, text: &str) {
        if let Err(e) = self.text.write(text) {
            lost(&e);
            let stream = Stream::Role(self.input.role.clone());
            if let Ok(nowhere) = Logs::lost().join(&stream) {
                self.text = nowhere;
            }
        }
    }

    fn mark(&mut self, marker: &Marker) {
        warn(self.logs.mark(&mut self.text, &self.input.deployment, marker));
    }
}

fn warn(written: io::Result<()>) {
    if let Err(e) = written {
        lost(&e);
    }
}

/// Prints a warning that the deployment logs cannot be written.
pub fn lost(e: &io::Error) {
    crate::cli::output::complain(&format!(
        "warning: cannot write the deployment logs: {e}; rendering continues, but check free space and \
         permissions in the log directory (--log-dir, by default /var/log/verwalter)\n"
    ));
}

/// Writes a rendered template. The parent directories are new and private to this process.
fn write_text(path: &Path, text: &str) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        fs::DirBuilder::new().mode(0o700).recursive(true).create(folder)?;
    }
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
}

/// Returns the digest of a directory, or `None` if the directory does not exist.
fn digest(folder: &str) -> Result<Option<String>, String> {
    changes::folder(Path::new(folder)).map_err(|e| format!("{folder}: {e}"))
}
