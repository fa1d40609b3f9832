//! The questions that a deployment asks on a terminal. This module only describes them; `interview` asks them.

use std::path::PathBuf;

use super::values::production_values::ValuesByName;
use crate::deploy_file::MountPurpose;

/// An answer can change the questions of later stages, so the release is planned again after each stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuestionStage {
    /// The Compose files and the service group.
    Selection,
    EnvFiles,
    Services,
    Details,
    /// Optional additions to a release that has no problems. A script takes their default, which changes nothing.
    Offers,
}

#[derive(Clone)]
pub struct DeploymentQuestion {
    pub stage: QuestionStage,
    /// The text also identifies the question, which is asked once in a run.
    pub text: String,
    pub step: AnswerStep,
}

#[derive(Clone)]
pub struct AnswerChoice {
    /// The word that selects the choice.
    pub name: String,
    pub description: String,
    pub steps: Vec<AnswerStep>,
    /// Whether an empty line selects the choice.
    pub is_default: bool,
}

impl AnswerChoice {
    pub fn new(name: &str, description: impl Into<String>, steps: impl Into<Vec<AnswerStep>>) -> Self {
        AnswerChoice {
            name: name.into(),
            description: description.into(),
            steps: steps.into(),
            is_default: false,
        }
    }

    pub fn by_default(self) -> Self {
        AnswerChoice {
            is_default: true,
            ..self
        }
    }

    pub fn stop() -> Self {
        AnswerChoice::new(
            "stop",
            "do not deploy, and list the remaining problems",
            [AnswerStep::Stop],
        )
    }
}

/// A prompt, or a change to the deploy file.
#[derive(Clone)]
pub enum AnswerStep {
    Print(String),
    Choose(Vec<AnswerChoice>),
    Stop,
    SetGroup(String),
    /// An empty list selects the default files.
    SetComposeFiles(Vec<String>),
    SetPublic(String),
    SetMount(String, MountPurpose),
    /// Sets an entry of `volume-names`.
    SetVolumeName {
        name: String,
        stored: String,
    },
    LeaveOut(String),
    Ignore(Vec<String>),
    /// Acts like `--accept`.
    AcceptOnce(String),
    StopIgnoring(String),
    Include(Vec<PathBuf>),
    EnterPort {
        service: String,
        default: Option<u16>,
    },
    EnterValue {
        name: String,
        default: Option<String>,
        is_required: bool,
    },
    EnterSecret(SecretRequest),
    /// Asks for the production contents of a file. The menu also has the `alternatives` to a secret file.
    EnterSecretFile {
        path: String,
        alternatives: Vec<AnswerChoice>,
    },
    EnterEnvFile(EnvFileRequest),
    /// Asks which of `services` get the variable `name`, which has a value in the deploy file.
    ChooseReceivers {
        name: String,
        /// A defined variable with a similar name.
        suggestion: Option<String>,
        services: Vec<String>,
    },
    /// Asks for the production command of a service.
    EnterCommand(String),
    EnterJobs {
        services: Vec<String>,
    },
}

impl AnswerStep {
    /// Returns a choice between `step` and stopping the deployment.
    pub fn confirm(name: &str, description: impl Into<String>, step: AnswerStep) -> AnswerStep {
        AnswerStep::Choose(vec![
            AnswerChoice::new(name, description, [step]),
            AnswerChoice::stop(),
        ])
    }
}

/// Credentials that get one value.
#[derive(Clone)]
pub struct SecretRequest {
    pub names: Vec<String>,
    /// The value that the user may keep.
    pub current: Option<String>,
    pub policy: SecretPolicy,
    /// Whether the project refuses an empty value.
    pub is_required: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SecretPolicy {
    /// Any random value works, and nobody has to know it.
    Random,
    /// A person types the value, so a random one is shown.
    Login,
    /// vagga cannot determine whether a random value works.
    Unknown,
    /// A deployed service or another system already has the value.
    Existing,
    /// A copy of the current value cannot be replaced.
    Fixed,
    /// The value is also used where an encrypted one cannot work.
    ClearText,
}

/// An untracked environment file that needs production values.
#[derive(Clone)]
pub struct EnvFileRequest {
    pub path: String,
    /// The project file that has the initial values.
    pub original: Option<String>,
    /// Whether the name of `original` shows that it is meant for production.
    pub is_for_production: bool,
    /// The place of each password's copy that a new value would not reach, by password.
    pub fixed_copies: ValuesByName,
    /// The variables that the Compose files need from this file, and that `original` lacks.
    pub missing: Vec<String>,
}
