//! Collects everything that stops a deployment, so that the user can fix it after one run.
//!
//! Some problems are differences from the project, which an entry of `ignore` can accept. An entry has the form
//! `KIND:SUBJECT` or `KIND:SUBJECT=VALUE`, so that it does not cover a later difference of the same kind.
//!
//! A refusal ends with one line that accepts the harmless differences. Users paste it without reading, so it never has
//! the entry of a difference that loses data or a login.

use vagga_base::failure::VaggaError;

use super::question::{AnswerStep, DeploymentQuestion, QuestionStage};
use crate::deploy_file::{ApplicationDeployFile, Refusal};

/// The reasons to refuse a deployment, each with its next step.
#[derive(Default)]
pub struct DeploymentProblems {
    descriptions: Vec<String>,
    questions: Vec<DeploymentQuestion>,
    /// The entries of `ignore` that would accept the harmless differences among the problems.
    unaccepted: Vec<String>,
    has_harmful_difference: bool,
    /// The entries of `ignore` that a problem asks to remove.
    withdrawn: Vec<&'static str>,
}

impl DeploymentProblems {
    /// Adds a problem, unless it is already known. Both arguments may have several lines.
    pub fn add(&mut self, problem: impl AsRef<str>, next_step: impl AsRef<str>) {
        let description = format!(
            "{}\n{}",
            problem.as_ref().trim_end(),
            next_step.as_ref().trim_end()
        );
        if !self.descriptions.contains(&description) {
            self.descriptions.push(description);
        }
    }

    /// Adds a question for a terminal. Unless it is an offer, it needs a problem that stops a script.
    pub fn ask(&mut self, stage: QuestionStage, text: impl Into<String>, step: AnswerStep) {
        let text = text.into();
        self.questions.push(DeploymentQuestion { stage, text, step });
    }

    /// Adds a harmless difference from the project with its question, unless `file` accepts all of its `entries`.
    pub fn ask_to_accept(
        &mut self,
        file: &ApplicationDeployFile,
        entries: impl IntoIterator<Item = String>,
        problem: impl AsRef<str>,
        fix: impl AsRef<str>,
    ) {
        let entries = Vec::from_iter(entries.into_iter().filter(|entry| !file.ignores(entry)));
        if !entries.is_empty() {
            self.ask_to_ignore(&entries, problem.as_ref(), fix.as_ref(), "accept this difference");
            self.add_difference(entries, problem, fix);
        }
    }

    /// Like [`Self::ask_to_accept`], for a difference that can lose data or a login. `problem` describes the loss.
    pub fn ask_to_accept_loss(
        &mut self,
        file: &ApplicationDeployFile,
        entries: impl IntoIterator<Item = String>,
        problem: impl AsRef<str>,
        fix: impl AsRef<str>,
    ) {
        let entries = Vec::from_iter(entries.into_iter().filter(|entry| !file.ignores(entry)));
        if !entries.is_empty() {
            let fix = fix.as_ref();
            self.ask_to_ignore(
                &entries,
                problem.as_ref(),
                fix,
                "accept this risk to data or access",
            );
            let names = quote(&entries);
            self.add(
                problem,
                format!("{fix}\nTo accept this risk to data or access, add {names} to `ignore`."),
            );
            self.has_harmful_difference = true;
        }
    }

    fn ask_to_ignore(&mut self, entries: &[String], problem: &str, fix: &str, description: &str) {
        let step = AnswerStep::confirm("ignore", description, AnswerStep::Ignore(entries.into()));
        self.ask(QuestionStage::Details, format!("{problem}\n{fix}"), step);
    }

    /// Adds a harmless difference from the project. The `entries` of `ignore` would accept it.
    pub fn add_difference(&mut self, entries: Vec<String>, problem: impl AsRef<str>, fix: impl AsRef<str>) {
        let names = quote(&entries);
        self.add(
            problem,
            format!("{}\nOtherwise, add {names} to `ignore`.", fix.as_ref()),
        );
        self.unaccepted.extend(entries);
    }

    /// Adds a step that the user must confirm for this deployment alone, unless `--accept` names its `entry`.
    pub fn ask_to_confirm(
        &mut self,
        file: &ApplicationDeployFile,
        entry: String,
        problem: String,
        fix: String,
    ) {
        if file.ignores(&entry) {
            return;
        }
        self.add(
            &problem,
            format!("{fix}\nTo continue, deploy with `--accept {entry}`."),
        );
        self.ask(
            QuestionStage::Details,
            format!("{problem}\n{fix}"),
            AnswerStep::confirm("deploy", "continue this time", AnswerStep::AcceptOnce(entry)),
        );
    }

    pub fn withdraw(&mut self, entry: &'static str) {
        self.withdrawn.push(entry);
    }

    pub fn questions(&self) -> &[DeploymentQuestion] {
        &self.questions
    }

    /// Adds the message and the hint of `error`.
    pub fn add_failure(&mut self, error: VaggaError) {
        self.add(error.message, error.hint.unwrap_or_default());
    }

    pub fn is_empty(&self) -> bool {
        self.descriptions.is_empty()
    }

    /// Fails if there is a problem.
    pub fn check(&self, file: &ApplicationDeployFile) -> Result<(), Refusal> {
        let mut message = match self.descriptions.len() {
            0 => return Ok(()),
            1 => "1 problem\n".to_owned(),
            count => format!("{count} problems\n"),
        };
        for (number, description) in (1..).zip(&self.descriptions) {
            message += &format!("\n{number}. {}\n", description.replace('\n', "\n   "));
        }
        let mut draft = String::new();
        if !self.unaccepted.is_empty() {
            let mut config = file.config.clone();
            config.accept(&self.unaccepted);
            config.ignore.retain(|entry| !self.withdrawn.contains(&&**entry));
            let line = format!(
                "ignore: {}",
                common::config::write::flow(&serde_json::json!(config.ignore))
            );
            let scope = match self.has_harmful_difference {
                true => "only the differences that risk neither data nor access",
                false => "all these differences",
            };
            message += &format!("\nTo accept {scope}, set this in {}:\n  {line}\n", file.name);
            draft = format!("# {line}\n");
        }
        Err(file.undecided(
            &message,
            "nothing was uploaded; make these changes and deploy again",
            &draft,
        ))
    }
}

fn quote(entries: &[String]) -> String {
    Vec::from_iter(entries.iter().map(|entry| format!("{entry:?}"))).join(", ")
}
