//! The `!Dockerfile` build step, and the per-instruction steps that replace it when the project is loaded.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use crate::config::schema::RELATIVE;
use crate::vagga::build::dockerfile::{self, alone, Context, Op, Program};
use crate::vagga::build::state::Docker;
use crate::vagga::build::step::containers::from_image::FromImage;
use crate::vagga::build::step::{keys, BuildStep, Builder, Encoder, Failure, VersionError};
use crate::vagga::expansion::Budget;

keys! {
    /// Builds from an unmodified Dockerfile. This must be the first step.
    #[scalar(path)]
    pub struct Dockerfile {
        /// Path of the Dockerfile, relative to the project.
        path: PathBuf as RELATIVE = "Dockerfile",
        /// Build context: the directory that `COPY` reads from. Defaults to the directory of the Dockerfile.
        context: Option<PathBuf> as RELATIVE,
        /// Stage to build. Defaults to the last stage.
        target: Option<String>,
        /// Build arguments (values for `ARG`).
        args: BTreeMap<String, String>,
        /// Maps image names in `FROM` or `--from` to containers that replace them.
        images: BTreeMap<String, String>,
    }
}

/// [`dockerfile::expand_all`] replaces every usable `!Dockerfile` step with its instructions. A step that
/// remains could not be expanded, so hashing and building it always fail.
impl BuildStep for Dockerfile {
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        Err(VersionError::failed(self.fault(&e.project.root)))
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        Err(Failure::new(self.fault(&b.project.root)))
    }

    fn title(&self) -> String {
        self.path.display().to_string()
    }

    fn project_files(&self) -> Vec<PathBuf> {
        vec![self.path.clone()]
    }
}

impl Dockerfile {
    fn fault(&self, project: &std::path::Path) -> String {
        dockerfile::fault(self, project).unwrap_or_else(|| {
            "!Dockerfile must be the first step of a container in the project's own configuration".into()
        })
    }
}

/// A build step that executes one Dockerfile instruction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Instruction {
    /// The parsed operation and its arguments.
    pub op: Op,
    /// The Dockerfile's escape character, which removes the special meaning of the next character.
    pub escape: char,
    /// File name and line number, for error messages. Not serialized, because moving an instruction does not
    /// change it.
    #[serde(skip)]
    pub place: String,
    /// Source text of the instruction, shown as the title of the step.
    #[serde(skip)]
    pub title: String,
    /// The build context from which the instruction reads files.
    #[serde(skip)]
    pub context: Context,
}

impl BuildStep for Instruction {
    /// Hashes the instruction and the files that it reads.
    fn hash(&self, e: &mut Encoder) -> Result<(), VersionError> {
        let at = |error: VersionError| match error {
            VersionError::Failed(failure) => VersionError::Failed(failure.about(&self.place)),
            other => other,
        };
        let text = serde_json::to_string(&self.op).map_err(|e| VersionError::failed(e.to_string()))?;
        e.field("instruction", text);
        match &self.op {
            Op::From { image, platform, .. } if image != SCRATCH => {
                from_image(image, platform).hash(e).map_err(at)
            }
            Op::Copy(copy) => dockerfile::hash_copy(e, copy, &self.context).map_err(at),
            Op::Run(run) => dockerfile::hash_mounts(e, run, &self.context).map_err(at),
            _ => Ok(()),
        }
    }

    fn build(&self, b: &mut Builder) -> Result<(), Failure> {
        let done = match &self.op {
            // `FROM` unmounts `/work` and `/run` itself while it unpacks the image.
            Op::From { .. } => self.carry_out(b),
            _ => alone(b, |b| self.carry_out(b)),
        };
        done.map_err(|e| e.about(&self.place))
    }

    /// `FROM` is at revision 1 because earlier vagga versions dropped the volumes of the base image.
    fn revision(&self) -> u32 {
        u32::from(matches!(self.op, Op::From { .. }))
    }

    fn title(&self) -> String {
        self.title.clone()
    }

    fn container(&self) -> Option<&str> {
        match &self.op {
            Op::Copy(copy) => copy.from.as_deref(),
            Op::Run(run) => run.mounts.iter().find_map(|mount| mount.container()),
            Op::Need(container) => Some(container),
            _ => None,
        }
    }

    fn spares_project(&self) -> bool {
        true
    }
}

/// Docker's reserved name for the empty base image.
const SCRATCH: &str = "scratch";

fn from_image(image: &str, platform: &Option<String>) -> FromImage {
    FromImage {
        image: image.into(),
        sha256: None,
        tag: None,
        platform: platform.clone().filter(|platform| !platform.is_empty()),
    }
}

impl Instruction {
    fn carry_out(&self, b: &mut Builder) -> Result<(), Failure> {
        let word = |b: &Builder, text: &str| self.word(b, text);
        match &self.op {
            Op::From { image, platform, .. } => {
                if image != SCRATCH {
                    from_image(image, platform).build(b)?;
                }
                b.state.docker = Some(Docker::default());
            }
            Op::Stage => {
                let docker = b.state.docker.get_or_insert_default();
                docker.arguments.clear();
                docker.has_command = false;
            }
            Op::Arg { name, default, given } => {
                let value = match (given, default) {
                    (Some(given), _) => Some(given.clone()),
                    (None, Some(default)) => Some(self.word(b, default)?),
                    (None, None) => None,
                };
                let docker = b.state.docker.get_or_insert_default();
                docker.arguments.extend(value.map(|value| (name.clone(), value)));
            }
            Op::Env(pairs) => {
                let values = pairs
                    .iter()
                    .map(|(name, value)| Ok((name.clone(), self.word(b, value)?)));
                let values: Vec<_> = values.collect::<Result<_, Failure>>()?;
                b.environ.extend(values.clone());
                b.state.image_environ.extend(values);
            }
            Op::WorkDir(dir) => {
                let dir = self.word(b, dir)?;
                dockerfile::enter(b, &dir)?;
            }
            Op::User(user) => b.state.startup.user = self.word(b, user)?,
            Op::Volume(paths) => {
                for path in paths {
                    let path = self.word(b, path)?;
                    b.state.startup.add_volume(&path);
                }
            }
            Op::Shell(words) => b.state.docker.get_or_insert_default().shell = words.clone(),
            Op::Entrypoint(program) => {
                b.state.startup.entrypoint = self.argv(b, program);
                if !b.state.docker.get_or_insert_default().has_command {
                    b.state.startup.command.clear();
                }
            }
            Op::Cmd(program) => {
                b.state.startup.command = self.argv(b, program);
                b.state.docker.get_or_insert_default().has_command = true;
            }
            Op::Run(run) => {
                let argv = self.argv(b, &run.program);
                let arguments = b.state.docker.iter().flat_map(|docker| docker.arguments.clone());
                let weaker = arguments.filter(|(name, _)| !b.state.image_environ.contains_key(name));
                let weaker = weaker.collect();
                dockerfile::run(b, run, argv, &self.context, weaker, &word)?;
            }
            Op::Copy(copy) => {
                let document = |b: &Builder, text: &str| self.document(b, text);
                dockerfile::copy(b, copy, &self.context, &word, &document)?;
            }
            // `ONBUILD` runs only in a stage that is based on this one. `Need` only declares a dependency on
            // another container.
            Op::OnBuild(_) | Op::Need(_) => {}
        }
        Ok(())
    }

    fn argv(&self, b: &Builder, program: &Program) -> Vec<String> {
        let text = match program {
            Program::Words(words) => return words.clone(),
            Program::Text(text) if text.is_empty() => return Vec::new(),
            Program::Text(text) => text.clone(),
        };
        let shell = b
            .state
            .docker
            .as_ref()
            .map(|docker| docker.shell.clone())
            .unwrap_or_default();
        let mut argv = match shell.is_empty() {
            true => ["/bin/sh", "-c"].map(String::from).to_vec(),
            false => shell,
        };
        argv.push(text);
        argv
    }

    /// Expands the variables in `text` with their current values.
    fn word(&self, b: &Builder, text: &str) -> Result<String, Failure> {
        dockerfile::expand(text, self.escape, &Budget::default(), &mut |name| {
            variable(b, name)
        })
        .map_err(Failure::new)
    }

    fn document(&self, b: &Builder, text: &str) -> Result<String, Failure> {
        dockerfile::expand_document(text, self.escape, &Budget::default(), &mut |name| {
            variable(b, name)
        })
        .map_err(Failure::new)
    }
}

/// Returns the value of a Dockerfile variable. The image's environment variables take precedence over `ARG`
/// values.
fn variable(b: &Builder, name: &str) -> Option<String> {
    let arguments = b.state.docker.as_ref().map(|docker| &docker.arguments);
    let own = b.state.image_environ.get(name);
    own.or_else(|| arguments?.get(name))
        .or_else(|| b.environ.get(name).filter(|_| name == "PATH"))
        .cloned()
}
