//! The `!Dockerfile` build step, and the per-instruction steps that replace it when the project is loaded.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::config::schema::RELATIVE;
use serde_derive::{Deserialize, Serialize};
use vagga_base::expansion::InputExpansionByteBudget;
use vagga_base::failure::IoErrorContextExt;

use crate::config::dockerfile_expansion;
use crate::dockerfile::context::{BuildSecretSource, DockerBuildContext};
use crate::dockerfile::context_source::ContextSource;
use crate::dockerfile::instruction::{DockerfileCommandForm, DockerfileOperation};
use crate::dockerfile::mount::DockerfileMountKind;
use crate::dockerfile::release_context::SECRET_MARKER_START;
use crate::dockerfile::words;
use crate::images::build::dockerfile::{self, git_history, without_project_mounts};
use crate::images::build::state::DockerfileBuildTimeSettings;
use crate::images::build::step::containers::from_image::FromImageStep;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Builds from an unmodified Dockerfile. This must be the first step.
    #[scalar(path)]
    pub struct DockerfileStep {
        /// Path of the Dockerfile, relative to the project.
        path: PathBuf as RELATIVE = "Dockerfile",
        /// Build context: the directory that `COPY` reads from. Defaults to the directory of the Dockerfile.
        context: Option<PathBuf> as RELATIVE,
        /// Contents of the Dockerfile. `path` is then only its name in messages.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        text: Option<String>,
        /// Stage to build. Defaults to the last stage.
        target: Option<String>,
        /// Build arguments (values for `ARG`).
        args: BTreeMap<String, String>,
        /// Maps image names in `FROM` or `--from` to containers that replace them.
        images: BTreeMap<String, String>,
        /// Build secrets for `RUN --mount=type=secret`, by ID: `!File PATH`, `!Env VARIABLE` or `!External /volumes/NAME`.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        secrets: BTreeMap<String, BuildSecretSource>,
        /// IDs of the `RUN --mount=type=ssh` mounts that get your SSH agent, usually `[default]`. Requires the setting
        /// `allow-build-ssh`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ssh: Vec<String>,
    }
}

/// [`dockerfile_expansion::expand_all`] replaces every usable `!Dockerfile` step with its instructions. A
/// step that remains could not be expanded, so hashing and building it always fail.
impl BuildStep for DockerfileStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        Err(VersionHashError::failed(self.expansion_error(&e.project.root)))
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        Err(VaggaError::new(self.expansion_error(&b.project.root)))
    }

    fn title(&self) -> String {
        self.path.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        Vec::from_iter(self.text.is_none().then(|| self.path.clone()))
    }
}

impl DockerfileStep {
    fn expansion_error(&self, project: &std::path::Path) -> String {
        dockerfile_expansion::find_error(self, project).unwrap_or_else(|| {
            "!Dockerfile must be the first step of a container in the project's own configuration; move \
             it to the top of `setup`, and do not load it through !SubConfig"
                .into()
        })
    }
}

/// A build step that executes one Dockerfile instruction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DockerfileInstructionStep {
    /// The parsed operation and its arguments.
    pub op: DockerfileOperation,
    /// The Dockerfile's escape character, which removes the special meaning of the next character.
    pub escape: char,
    /// The instruction's file name and line number, for error messages. The location is not serialized,
    /// because moving an instruction to another line does not change its effect.
    #[serde(skip)]
    pub location: String,
    /// Source text of the instruction, shown as the title of the step.
    #[serde(skip)]
    pub title: String,
    /// The build context from which the instruction reads files.
    #[serde(skip)]
    pub context: DockerBuildContext,
    /// The stage's `EXPOSE` instructions, with the `ARG` and `ENV` instructions that precede them. Only the
    /// last step of the target stage has them.
    #[serde(skip)]
    pub port_instructions: Vec<DockerfileOperation>,
    /// Identifies the instruction in the list of those that read the git history. It is empty without a repository.
    #[serde(skip)]
    pub history_key: String,
    /// Whether the instruction is all of a stage that others only take files from, as with `COPY --from=IMAGE`.
    #[serde(skip)]
    pub only_provides_files: bool,
}

impl BuildStep for DockerfileInstructionStep {
    /// Hashes the instruction and the files that it reads.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        let add_location = |error: VersionHashError| match error {
            VersionHashError::Failed(failure) | VersionHashError::FailedInStep(failure) => {
                VersionHashError::FailedInStep(failure.with_context(&self.location))
            }
            other => other,
        };
        let text = serde_json::to_string(&self.op).map_err(|e| VersionHashError::failed(e.to_string()))?;
        e.field("instruction", text);
        for (_, secret) in self.context.release.secrets_in(self.supplied_argument()) {
            e.field("identity", &secret.identity);
        }
        match &self.op {
            DockerfileOperation::From { image, platform, .. } if image != SCRATCH => {
                refuse_secret(image).map_err(|e| add_location(VersionHashError::Failed(e)))?;
                from_image(image, platform).hash(e).map_err(add_location)
            }
            DockerfileOperation::Copy(copy) => {
                dockerfile::hash_copy(e, copy, &self.context).map_err(add_location)
            }
            DockerfileOperation::Run(run) => {
                git_history::hash(e, &self.history_key, &self.context);
                dockerfile::hash_mounts(e, run, &self.context).map_err(add_location)
            }
            _ => Ok(()),
        }
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let result = match &self.op {
            // `FROM` unmounts `/work` and `/run` itself while it unpacks the image.
            DockerfileOperation::From { .. } => self.execute(b),
            _ => without_project_mounts(b, |b| self.execute(b)),
        };
        result.map_err(|e| e.with_context(&self.location))
    }

    /// Returns the implementation revision, which is part of the layer cache key. Earlier revisions lost parts
    /// of the base image's configuration, inherited `ARG` values and the owners of copied files.
    fn revision(&self) -> u32 {
        2
    }

    fn title(&self) -> String {
        self.title.clone()
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }
}

/// Docker's reserved name for the empty base image.
const SCRATCH: &str = "scratch";

fn from_image(image: &str, platform: &Option<String>) -> FromImageStep {
    FromImageStep {
        image: image.into(),
        sha256: None,
        tag: None,
        platform: platform.clone().filter(|platform| !platform.is_empty()),
    }
}

/// The files that the triggers read would have to be known before the image is pulled.
fn unsupported_triggers(image: &str, triggers: &[String]) -> VaggaError {
    VaggaError::new(format!(
        "cannot run the ONBUILD instructions of {image}: {}",
        triggers.join("; ")
    ))
    .with_hint("use the variant of the image without ONBUILD, and add these instructions after FROM")
}

impl DockerfileInstructionStep {
    /// Returns the image name and the platform, which may be empty, of a `FROM` that reads no project files.
    pub fn registry_base_image(&self) -> Option<(&str, &str)> {
        match &self.op {
            DockerfileOperation::From { image, platform, .. } if !vagga_base::image_name::is_file(image) => {
                Some((image, platform.as_deref().unwrap_or_default()))
            }
            _ => None,
        }
    }

    /// Returns the patterns with which the instruction copies or mounts files of the build context.
    pub fn context_sources(&self) -> Vec<ContextSource<'_>> {
        let context = &self.context;
        match &self.op {
            DockerfileOperation::Copy(copy) if copy.from.is_none() => {
                let patterns = copy.sources.iter();
                Vec::from_iter(patterns.map(|pattern| ContextSource::of_copy(copy, context, pattern)))
            }
            DockerfileOperation::Run(run) => {
                Vec::from_iter(run.mounts.iter().filter_map(|mount| match &mount.kind {
                    DockerfileMountKind::Bind {
                        from: None, source, ..
                    } => Some(ContextSource::of_mount(context, source)),
                    _ => None,
                }))
            }
            _ => Vec::new(),
        }
    }

    /// Returns the value that the project passes to an `ARG`, or else an empty string.
    pub fn supplied_argument(&self) -> &str {
        match &self.op {
            DockerfileOperation::Arg { supplied, .. } => supplied.as_deref().unwrap_or_default(),
            _ => "",
        }
    }

    /// Returns the sources of the build secrets that the instruction mounts.
    pub fn mounted_secrets(&self) -> Vec<&BuildSecretSource> {
        let DockerfileOperation::Run(run) = &self.op else {
            return Vec::new();
        };
        let sources = run.mounts.iter().filter_map(|mount| match &mount.kind {
            DockerfileMountKind::Secret(secret) => self.context.secrets.get(&secret.id),
            _ => None,
        });
        sources.collect()
    }

    /// Returns whether the instruction gets the project file `path` as a build secret.
    pub fn mounts_secret(&self, path: &std::path::Path) -> bool {
        let mut sources = self.mounted_secrets().into_iter();
        sources.any(|source| source.file().as_deref() == Some(path))
    }

    /// Returns the step that provides the image of a `FROM`.
    pub fn base_image_step(&self) -> Option<FromImageStep> {
        match &self.op {
            DockerfileOperation::From { image, platform, .. } if image != SCRATCH => {
                Some(from_image(image, platform))
            }
            _ => None,
        }
    }

    fn execute(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        let expand_word = |b: &ImageBuilder, text: &str| self.expand_word(b, text);
        match &self.op {
            DockerfileOperation::From { image, platform, .. } => {
                if image != SCRATCH {
                    let triggers = from_image(image, platform).unpack(b)?.config.on_build;
                    if !triggers.is_empty() && !self.only_provides_files {
                        return Err(unsupported_triggers(image, &triggers));
                    }
                }
                b.state.docker = Some(DockerfileBuildTimeSettings::default());
            }
            DockerfileOperation::Stage => b.state.docker.get_or_insert_default().has_command = false,
            DockerfileOperation::Arg {
                name,
                default,
                supplied: given,
            } => {
                let value = match (given, default) {
                    (Some(given), _) => Some(given.clone()),
                    (None, Some(default)) => Some(self.expand_word(b, default)?),
                    (None, None) => None,
                };
                let docker = b.state.docker.get_or_insert_default();
                docker.arguments.extend(value.map(|value| (name.clone(), value)));
            }
            DockerfileOperation::Env(pairs) => {
                let values = pairs
                    .iter()
                    .map(|(name, value)| Ok((name.clone(), self.expand_word(b, value)?)));
                let values: Vec<_> = values.collect::<Result<_, VaggaError>>()?;
                let arguments = &mut b.state.docker.get_or_insert_default().arguments;
                for (name, _) in &values {
                    arguments.remove(name);
                }
                b.environ.extend(values.clone());
                b.state.image_environ.extend(values);
            }
            DockerfileOperation::WorkDir(dir) => {
                let dir = self.expand_word(b, dir)?;
                dockerfile::set_work_dir(b, &dir)?;
            }
            DockerfileOperation::User(user) => b.state.startup.user = self.expand_word(b, user)?,
            DockerfileOperation::Volume(paths) => {
                for path in paths {
                    let path = self.expand_word(b, path)?;
                    b.state.startup.add_volume(&path);
                }
            }
            DockerfileOperation::Shell(words) => b.state.startup.shell = words.clone(),
            DockerfileOperation::HealthCheck(check) => b.state.startup.healthcheck = Some(check.clone()),
            DockerfileOperation::StopSignal(signal) => {
                b.state.startup.stop_signal = Some(self.expand_word(b, signal)?)
            }
            DockerfileOperation::Entrypoint(program) => {
                b.state.startup.entrypoint = self.argv(b, program);
                if !b.state.docker.get_or_insert_default().has_command {
                    b.state.startup.command.clear();
                }
            }
            DockerfileOperation::Cmd(program) => {
                b.state.startup.command = self.argv(b, program);
                b.state.docker.get_or_insert_default().has_command = true;
            }
            DockerfileOperation::Run(run) => {
                let argv = self.argv(b, &run.program);
                dockerfile::run(b, run, argv, &self.context, &expand_word)?;
            }
            DockerfileOperation::Copy(copy) => {
                let expand_heredoc = |b: &ImageBuilder, text: &str| self.expand_heredoc(b, text);
                dockerfile::copy(b, copy, &self.context, &expand_word, &expand_heredoc)?;
            }
            // There is nothing to execute. The instruction in `ONBUILD` runs only in a Dockerfile stage that
            // is based on the current stage. `Need` only declares a dependency on another container.
            DockerfileOperation::OnBuild(_)
            | DockerfileOperation::Need(_)
            | DockerfileOperation::Expose(_) => {}
        }
        if matches!(
            self.op,
            DockerfileOperation::Run(_) | DockerfileOperation::Copy(_)
        ) {
            dockerfile::remove_outdated_bytecode(b).with_action("remove outdated Python bytecode")?;
        }
        Ok(())
    }

    fn argv(&self, b: &ImageBuilder, program: &DockerfileCommandForm) -> Vec<String> {
        let text = match program {
            DockerfileCommandForm::Words(words) => return words.clone(),
            DockerfileCommandForm::Text(text) if text.is_empty() => return Vec::new(),
            DockerfileCommandForm::Text(text) => text.clone(),
        };
        let shell = &b.state.startup.shell;
        let mut argv = if shell.is_empty() {
            ["/bin/sh", "-c"].map(String::from).to_vec()
        } else {
            shell.clone()
        };
        argv.push(text);
        argv
    }

    /// Expands the variables in `text` with their current values.
    fn expand_word(&self, b: &ImageBuilder, text: &str) -> Result<String, VaggaError> {
        let budget = InputExpansionByteBudget::default();
        let word = words::expand(text, self.escape, &budget, &mut |name| lookup_variable(b, name));
        let word = word.map_err(VaggaError::new)?;
        let sets_variable = matches!(
            self.op,
            DockerfileOperation::Arg { .. } | DockerfileOperation::Env(_)
        );
        match sets_variable {
            true => Ok(word),
            false => refuse_secret(&word).map(|()| word),
        }
    }

    fn expand_heredoc(&self, b: &ImageBuilder, text: &str) -> Result<String, VaggaError> {
        let budget = InputExpansionByteBudget::default();
        let text = words::expand_document(text, self.escape, &budget, &mut |name| lookup_variable(b, name));
        let text = text.map_err(VaggaError::new)?;
        self.context.release.reveal(&text, b.storage.is_private)
    }
}

/// Image names, paths and user names are printed and stored in clear text.
fn refuse_secret(word: &str) -> Result<(), VaggaError> {
    if !word.contains(SECRET_MARKER_START) {
        return Ok(());
    }
    Err(
        VaggaError::new("cannot use an encrypted build argument in this instruction")
            .with_hint("if its value is not secret, set it under `environ` in the deploy file"),
    )
}

/// Returns the value of a Dockerfile variable. The latest `ARG` or `ENV` wins, because `ENV` removes the
/// argument of the same name.
fn lookup_variable(b: &ImageBuilder, name: &str) -> Option<String> {
    let arguments = b.state.docker.as_ref().map(|docker| &docker.arguments);
    arguments
        .and_then(|arguments| arguments.get(name))
        .or_else(|| b.state.image_environ.get(name))
        .or_else(|| b.environ.get(name).filter(|_| name == "PATH"))
        .cloned()
}
