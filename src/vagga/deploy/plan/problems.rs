//! Collects everything that stops a deployment, so that the user can fix it after one run.

use vagga_base::failure::VaggaError;
use vagga_compose::variables::UNSET_MARKER;

use super::question::{AnswerStep, DeploymentQuestion, QuestionStage};
use super::values::production_values::has_secret;
use crate::deploy_file::{ApplicationDeployFile, Refusal};

/// The reasons to refuse a deployment, each with its next step.
#[derive(Default)]
pub struct DeploymentProblems {
    descriptions: Vec<String>,
    questions: Vec<DeploymentQuestion>,
}

impl DeploymentProblems {
    /// Adds a problem, unless it is already known. Both arguments may have several lines.
    pub fn add(&mut self, problem: impl AsRef<str>, next_step: impl AsRef<str>) {
        let description = format!(
            "{}\n{}",
            problem.as_ref().trim_end(),
            next_step.as_ref().trim_end()
        );
        // A marker shows that the problem results from a missing or encrypted value, which was reported earlier.
        let is_consequence =
            !self.is_empty() && (description.contains(UNSET_MARKER) || has_secret(&description));
        if !is_consequence && !self.descriptions.contains(&description) {
            self.descriptions.push(description);
        }
    }

    /// Adds a question for a terminal. Without one, only a problem stops the deployment.
    pub fn ask(&mut self, stage: QuestionStage, text: impl Into<String>, step: AnswerStep) {
        let text = text.into();
        if !text.contains(UNSET_MARKER) && !has_secret(&text) {
            self.questions.push(DeploymentQuestion { stage, text, step });
        }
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
        let lines = self
            .descriptions
            .iter()
            .flat_map(|description| description.lines());
        let commands = lines.filter(|line| line.starts_with("  vagga "));
        Err(file.undecided(
            &message,
            "nothing was uploaded; make these changes and deploy again",
            &String::from_iter(commands.map(|command| format!("#{command}\n"))),
        ))
    }
}
