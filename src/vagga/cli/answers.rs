//! Asks the user's questions about a project, and remembers the answers for all its worktrees.
//!
//! The answers are stored beside the user's settings, where neither a repository nor a build can write. The file is a
//! JSON object that maps each project directory to an object of subjects, each with `true` or `false`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_deploy::prompt::{self, NoAnswer};
use vagga_project::container::repository::in_main_worktree;

use super::dispatch::env_var;

/// Relative to the home directory.
pub const FILE: &str = ".config/vagga/answers.json";

type AnswersByProject = BTreeMap<String, BTreeMap<String, bool>>;

pub struct SavedAnswers {
    project: String,
    answers: BTreeMap<String, bool>,
}

impl SavedAnswers {
    pub fn read(root: &Path) -> Result<SavedAnswers, VaggaError> {
        let project = in_main_worktree(root).display().to_string();
        let answers = read_all()?.remove(&project).unwrap_or_default();
        Ok(SavedAnswers { project, answers })
    }

    pub fn get(&self, subject: &str) -> Option<bool> {
        self.answers.get(subject).copied()
    }

    /// Asks one question about all `subjects`, and saves the answer. Does nothing without a terminal or an answer.
    pub fn ask(&mut self, question: &str, subjects: &[String]) -> Result<(), VaggaError> {
        let Some(path) = path().filter(|_| prompt::is_available()) else {
            return Ok(());
        };
        // The answer lasts, so there is no default.
        let parse = |answer: &str| match answer.to_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            "n" | "no" => Ok(false),
            _ => Err("enter y or n, or press Ctrl-D to stop".into()),
        };
        let answer = match prompt::read(&format!("{question} [y/n]"), None, parse) {
            Ok(answer) => answer,
            Err(NoAnswer::Stopped) => return Ok(()),
            Err(NoAnswer::Failed(error)) => return Err(error),
        };
        // Another command may have saved an answer in the meantime.
        let mut all = read_all()?;
        let own = all.entry(self.project.clone()).or_default();
        own.extend(subjects.iter().map(|subject| (subject.clone(), answer)));
        self.answers = own.clone();
        let text = format!("{:#}\n", serde_json::json!(all));
        let created = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        created
            .and_then(|()| sys::fs::replace(&path, text.as_bytes(), 0o600))
            .with_path("write", &path)?;
        common::report!("vagga: saved the answer in ~/{FILE}");
        Ok(())
    }
}

fn path() -> Option<PathBuf> {
    let home = env_var("HOME")
        .map(PathBuf::from)
        .filter(|home| home.is_absolute())?;
    Some(home.join(FILE))
}

fn read_all() -> Result<AnswersByProject, VaggaError> {
    let Some(path) = path().filter(|path| path.exists()) else {
        return Ok(AnswersByProject::new());
    };
    let parse = || -> io::Result<_> { Ok(serde_json::from_slice(&std::fs::read(&path)?)?) };
    let all = parse().with_path("read", &path);
    all.map_err(|failure| failure.with_hint("correct the file, or delete it to be asked again"))
}
