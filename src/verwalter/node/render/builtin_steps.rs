//! The operations with which a built-in template changes the node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use sys::fs::replace;

use crate::render::commands::PreparedRenderCommand;
use crate::render::run::RoleRenderSession;
use crate::render::{RoleRenderError, exit};

/// Performs and logs the changes of a built-in template. A dry run only logs them.
pub struct BuiltinRenderSteps<'a, 'b> {
    pub session: &'a mut RoleRenderSession<'b>,
    /// A private directory for the input files of programs.
    pub scratch_dir: &'a Path,
}

impl BuiltinRenderSteps<'_, '_> {
    pub fn variables<T: DeserializeOwned>(&self) -> Result<T, RoleRenderError> {
        T::deserialize(&self.session.input.variables).map_err(|e| {
            refused(format!(
                "invalid variables: {e}; correct the role in the scheduler"
            ))
        })
    }

    pub fn is_dry_run(&self) -> bool {
        self.session.input.dry_run
    }

    pub fn run(&mut self, program: &Path, arguments: &[&str]) -> Result<(), String> {
        let mut argv = vec![program.display().to_string()];
        argv.extend(arguments.iter().map(ToString::to_string));
        self.session.failure_output.clear();
        let result = self.session.run_step(&PreparedRenderCommand::Run(argv));
        result.map_err(|reason| match self.session.failure_output.as_str() {
            "" => reason,
            output => format!("{reason}: {output}"),
        })
    }

    /// Replaces a file atomically, without logging its content.
    pub fn write_unlogged(&mut self, path: &Path, text: &str, mode: u32) -> Result<(), String> {
        if self.is_dry_run() {
            return Ok(());
        }
        replace(path, text.as_bytes(), mode).map_err(|e| {
            format!(
                "cannot write {}: {e}; check free space and permissions",
                path.display()
            )
        })
    }

    pub fn write(&mut self, path: &Path, text: &str, mode: u32) -> Result<(), String> {
        self.session
            .log_line(&format!("+++ {} +++\n{}", path.display(), text.trim_end()));
        self.write_unlogged(path, text, mode)
    }

    /// Removes the files of `dir` that are not in `kept`. The next render repeats a removal that fails.
    pub fn remove_other_files(&self, dir: &str, kept: &BTreeSet<PathBuf>) {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if !self.is_dry_run() && !kept.contains(&entry.path()) {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }

    /// Writes the input file of a program, and returns its path.
    pub fn write_input(&mut self, name: &str, text: &str) -> Result<String, String> {
        let path: PathBuf = self.scratch_dir.join(name);
        self.write(&path, text, 0o600)?;
        Ok(path.display().to_string())
    }
}

/// Returns the error for a problem that was found before anything changed.
pub fn refused(message: String) -> RoleRenderError {
    RoleRenderError {
        code: exit::INVALID_TEMPLATES,
        message,
    }
}

/// Returns the error for a step that failed after earlier steps may have changed the node.
pub fn failed(message: String) -> RoleRenderError {
    RoleRenderError {
        code: exit::COMMAND_FAILED,
        message,
    }
}
