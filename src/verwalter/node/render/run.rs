//! Applies a role (application) to the node: writes the rendered templates, runs the commands and logs each
//! step.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use common::daemon::ONCE_VARIABLE;

use super::commands::{PreparedRenderCommand, digest, files};
use super::input::RoleRenderParams;
use super::prepare::RenderFileJob;
use super::process::RenderCommandRunner;
use super::report::RenderedFileFingerprint;
use super::{ONCE_DAEMONS, RoleRenderError, exit, render_error};
use crate::deployment_logs::external::ExternalLogDirs;
use crate::deployment_logs::marker::{DeploymentLogMarker, DeploymentLogPosition};
use crate::deployment_logs::{DeploymentLogFile, DeploymentLogStream, DeploymentLogWriter};
use crate::host::files::create_dirs;

/// The state of `verwalter_render` while it runs the commands that apply one role (application).
pub struct RoleRenderSession<'a> {
    /// The variables and arguments of this render.
    pub input: &'a RoleRenderParams,
    /// The deployment logs.
    pub logs: &'a DeploymentLogWriter,
    /// The open log file of the role.
    pub role_log: DeploymentLogFile,
    /// The directories with log files of other programs that the `!PeekLog` command may read.
    pub external_log_dirs: ExternalLogDirs,
    pub runner: RenderCommandRunner,
    /// The last output of the program that failed.
    pub failure_output: String,
    /// The files that the commands have written to their final destinations so far.
    pub written_files: Vec<RenderedFileFingerprint>,
    /// The digest of each directory that a `!Condition` command checks for changes. The digests are taken
    /// before the first command of the current render file (`*.render.yaml`) runs.
    pub initial_digests: BTreeMap<String, Option<String>>,
    /// Whether the current command is inside a `!Condition`.
    pub is_in_condition: bool,
}

impl RoleRenderSession<'_> {
    /// Writes the rendered templates to the temporary paths at which the commands read them. An error has
    /// exit code 81, which indicates that no command has run yet.
    pub fn write_templates(&mut self, jobs: &[RenderFileJob]) -> Result<(), RoleRenderError> {
        for text in jobs.iter().flat_map(|job| &job.rendered_templates) {
            let arrow = format!("{:?} -> {:?}", text.source, text.path);
            let trailing_newline = if text.text.is_empty() || text.text.ends_with('\n') {
                ""
            } else {
                "\n"
            };
            let log = format!(
                "+++ template start: {arrow} +++\n{}{trailing_newline}+++ template end: {arrow} +++\n",
                text.text
            );
            self.log(&log);
            let written = if self.input.dry_run {
                Ok(())
            } else {
                write_text(Path::new(&text.path), &text.text)
            };
            written.or_else(|e| {
                render_error(
                    exit::DIRECTORY_UNAVAILABLE,
                    format!("cannot write {}: {e}", text.path),
                )
            })?;
        }
        Ok(())
    }

    /// Runs the commands of all render files and stops at the first failure. Errors have exit code 20.
    pub fn run(&mut self, jobs: &[RenderFileJob]) -> Result<(), RoleRenderError> {
        for job in jobs {
            self.write_marker(&DeploymentLogMarker::ActionStart(job.file.clone()));
            let first = self.written_files.len();
            let result = self.snapshot_condition_dirs(job);
            let result = result.and_then(|()| job.steps.iter().try_for_each(|step| self.run_step(step)));
            self.written_files
                .extend(job.targets.iter().map(RenderedFileFingerprint::new));
            for written in self.written_files.iter_mut().skip(first) {
                written.correct_drift = job.correct_drift;
            }
            if let Err(reason) = &result {
                self.log_line(&format!("ERROR: {reason}"));
            }
            self.write_marker(&DeploymentLogMarker::ActionFinish(job.file.clone()));
            let colon = if self.failure_output.is_empty() { "" } else { ": " };
            result.or_else(|reason| {
                render_error(
                    exit::COMMAND_FAILED,
                    format!("{}: {reason}{colon}{}", job.file, self.failure_output),
                )
            })?;
        }
        Ok(())
    }

    /// Records the digest of each directory that a `!Condition` command in `job` checks for changes. Fails if
    /// a directory cannot be read.
    fn snapshot_condition_dirs(&mut self, job: &RenderFileJob) -> Result<(), String> {
        self.initial_digests.clear();
        for step in &job.steps {
            let PreparedRenderCommand::Condition { dirs, .. } = step else {
                continue;
            };
            for dir in dirs {
                self.initial_digests.insert(dir.clone(), digest(dir)?);
            }
        }
        Ok(())
    }

    pub fn run_step(&mut self, run_step: &PreparedRenderCommand) -> Result<(), String> {
        let prefix = if self.input.dry_run { "(dry_run) " } else { "" };
        self.log_line(&format!("{prefix}{run_step}"));
        if self.input.dry_run {
            return match run_step {
                PreparedRenderCommand::Condition { steps, .. } => {
                    steps.iter().try_for_each(|step| self.run_step(step))
                }
                _ => Ok(()),
            };
        }
        match run_step {
            PreparedRenderCommand::Run(argv) => self.run_program(argv),
            PreparedRenderCommand::RunAsRoot(argv) if nix::unistd::geteuid().is_root() => {
                self.run_program(argv)
            }
            PreparedRenderCommand::RunAsRoot(argv) => {
                let sudo = ["/usr/bin/sudo", "-n"].map(String::from);
                let argv: Vec<String> = sudo.iter().chain(argv).cloned().collect();
                self.run_program(&argv)
            }
            PreparedRenderCommand::Copy { src, dest, mode } => {
                if !files::copy(Path::new(src), Path::new(dest), *mode)? {
                    self.log_line("The destination is already up to date");
                }
                self.written_files.push(RenderedFileFingerprint::new(dest));
                Ok(())
            }
            PreparedRenderCommand::PeekLog(name) => {
                self.record_external_log_size(name);
                Ok(())
            }
            PreparedRenderCommand::Split { .. } => self.run_split(run_step),
            PreparedRenderCommand::Clean { pattern, keep_list } => {
                let removed = files::clean(pattern, &files::read_keep_list(Path::new(keep_list))?)?;
                self.log_line(&format!("Removed {removed:?}"));
                Ok(())
            }
            PreparedRenderCommand::Condition { dirs, steps } => self.run_condition(dirs, steps),
        }
    }

    fn run_split(&mut self, step: &PreparedRenderCommand) -> Result<(), String> {
        let PreparedRenderCommand::Split {
            src,
            section,
            validate,
            dest,
            mode,
        } = step
        else {
            return Ok(());
        };
        let text = fs::read_to_string(src).map_err(|e| format!("cannot read {src}: {e}"))?;
        let sections = files::split(&text, section, validate).map_err(|e| format!("{src}: {e}"))?;
        if sections.is_empty() && !self.input.is_removal {
            // The source file of this `!SplitText` command has no sections. Do not treat that as a request to
            // remove all destination files, because it is more often a mistake.
            self.log_line("No sections found; the existing files are left unchanged");
            return Ok(());
        }
        let paths = files::write_sections(&sections, dest, *mode)?;
        self.written_files
            .extend(paths.iter().map(RenderedFileFingerprint::new));
        Ok(())
    }

    fn run_condition(&mut self, dirs: &[String], steps: &[PreparedRenderCommand]) -> Result<(), String> {
        let mut reason = self
            .input
            .previous_unfinished
            .then(|| "The previous render did not finish".to_string());
        for dir in dirs {
            if reason.is_none() && self.initial_digests.get(dir) != Some(&digest(dir)?) {
                reason = Some(format!("{dir:?} has changed"));
            }
        }
        match reason {
            Some(reason) => {
                self.log_line(&reason);
                let was_in_condition = std::mem::replace(&mut self.is_in_condition, true);
                let result = steps.iter().try_for_each(|step| self.run_step(step));
                self.is_in_condition = was_in_condition;
                result
            }
            None => {
                self.log_line("Nothing has changed");
                Ok(())
            }
        }
    }

    fn run_program(&mut self, argv: &[String]) -> Result<(), String> {
        let start = self.role_log.size();
        let environment = [(ONCE_VARIABLE, &*self.once_daemons())];
        let result = self.runner.run(argv, &environment, self.role_log.file());
        if result.is_err() {
            self.failure_output = self.role_log.tail(start);
        }
        result
    }

    /// Returns the comma-separated names of the application's singleton (`once`) daemons. The names are
    /// passed to `lithos_switch`, the tool that installs a new process list in lithos. After a reboot, lithos
    /// does not start these daemons until `lithos_switch` runs again.
    ///
    /// Returns an empty list if the current command is inside a `!Condition`. A conditional `lithos_switch`
    /// may not run after the reboot, and the daemons would then never start.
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

    /// Records the current size of another program's log file in the deployment log index. A failure is
    /// logged, but does not make the render fail.
    fn record_external_log_size(&mut self, name: &str) {
        let size = match self.external_log_dirs.open(name) {
            Ok(file) => file.metadata().map(|m| m.len()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(e) => Err(e),
        };
        match size {
            Ok(size) => {
                self.log_line(&format!("Log {name:?} has {size} bytes"));
                let pointer = DeploymentLogPosition::External(name.to_string(), size);
                let recorded = self.logs.append_index_record(
                    &self.input.deployment_id,
                    &pointer,
                    &DeploymentLogMarker::ExternalLog,
                );
                warn_on_log_error(recorded);
            }
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
                self.log_line(&format!(
                    "Log {name:?}: cannot read this log; check that its directory is listed under `log-dirs` \
                     in /etc/verwalter/sandbox/*.yaml and that verwalter may read the file"
                ));
            }
            Err(e) => self.log_line(&format!("Log {name:?}: {e}")),
        }
    }

    pub fn log_line(&mut self, line: &str) {
        self.log(&format!("{line}\n"));
    }

    /// Appends `text` to the role's log. After a write error, all further output is discarded, so that
    /// commands do not fail when they write to the log.
    fn log(&mut self, text: &str) {
        if let Err(e) = self.role_log.write(text) {
            warn_log_unwritable(&e);
            let stream = DeploymentLogStream::Role(self.input.role.clone());
            if let Ok(discarding_log) = DeploymentLogWriter::discard().open_latest(&stream) {
                self.role_log = discarding_log;
            }
        }
    }

    pub fn write_marker(&mut self, marker: &DeploymentLogMarker) {
        warn_on_log_error(
            self.logs
                .write_marker(&mut self.role_log, &self.input.deployment_id, marker),
        );
    }
}

fn warn_on_log_error(written: io::Result<()>) {
    if let Err(e) = written {
        warn_log_unwritable(&e);
    }
}

/// Prints a warning that the deployment logs cannot be written.
pub fn warn_log_unwritable(e: &io::Error) {
    common::cli::output::print_stderr(&format!(
        "warning: cannot write the deployment logs: {e}; rendering continues, but check free space and \
         permissions in the log directory (--log-dir, by default /var/log/verwalter)\n"
    ));
}

/// Writes a rendered template to `path`. Its parent directories are newly created and private to this
/// process.
fn write_text(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        create_dirs(dir, 0o700)?;
    }
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
}

/// Returns the digest of a directory, or `None` if the directory does not exist.
fn digest(dir: &str) -> Result<Option<String>, String> {
    digest::dir_digest(Path::new(dir)).map_err(|e| format!("cannot read {dir}: {e}"))
}
