//! Expands `!Dockerfile` steps when a project is loaded.
//!
//! The step is replaced with the instructions of its target stage. Each instruction becomes a step with its
//! own layer. Stages and images that files are copied from become separate containers named `FILE@STAGE`. The
//! image version depends only on the instructions and the files that they read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_base::fetch::digest::hash_strings;
use vagga_base::image_name::OciPlatform;

use super::steps::{BaseContainerStep, DockerfileInstructionStep, DockerfileStep, SetupStep};
use super::{ProjectConfig, VaggaContainerConfig};
use crate::dockerfile::context::{self, DockerBuildContext};
use crate::dockerfile::instruction::DockerfileOperation;
use crate::dockerfile::mount::DockerfileMountKind;
use crate::dockerfile::stage::{self, DockerfileBuildPlan, DockerfileBuildRequest, LocatedDockerInstruction};

/// Separates the file name from the stage name in the name of a generated container.
const STAGE_SEPARATOR: char = '@';

/// The `!Dockerfile` step of each container that starts with one.
type DockerfileSteps = BTreeMap<String, DockerfileStep>;

/// Replaces the `!Dockerfile` step of every container with the Dockerfile's instructions.
///
/// If expansion fails, the step is left in place and reports the error when its version is computed. This
/// keeps the other containers usable.
pub fn expand_all(config: &mut ProjectConfig, project: &Path) {
    let mut dockerfiles = DockerfileSteps::new();
    for (name, container) in &config.containers {
        if let Some(SetupStep::Dockerfile(step)) = container.setup.first() {
            dockerfiles.insert(name.clone(), step.clone());
        }
    }
    for (name, step) in &dockerfiles {
        let template = config.containers[name].clone();
        let file = step.path.to_string_lossy().replace('/', "_");
        // Containers that are built from the same Dockerfile share the helper containers for its stages. If a
        // stage has different steps for this container, a numbered name prefix avoids the conflict.
        let mut prefixes = (1..).map(|n| {
            if n == 1 {
                file.clone()
            } else {
                format!("{file}-{n}")
            }
        });
        let expanded =
            prefixes.find_map(
                |prefix| match expand_dockerfile(step, &prefix, project, &dockerfiles) {
                    Err(_) => Some(None),
                    Ok(expanded) => {
                        let mut others = expanded.dependencies.iter();
                        let names_available =
                            others.all(|(stage, setup)| match config.containers.get(stage) {
                                Some(other) => *other == stage_container(&template, setup.clone()),
                                None => true,
                            });
                        names_available.then_some(Some(expanded))
                    }
                },
            );
        let Some(Some(expanded)) = expanded else {
            continue;
        };
        for (stage, setup) in expanded.dependencies {
            config
                .containers
                .entry(stage)
                .or_insert_with(|| stage_container(&template, setup));
        }
        if let Some(container) = config.containers.get_mut(name) {
            container.setup.splice(..1, expanded.steps);
        }
    }
}

/// Creates a helper container that only provides files. It inherits the ID mappings of `template`, but none
/// of its runtime configuration.
fn stage_container(template: &VaggaContainerConfig, setup: Vec<SetupStep>) -> VaggaContainerConfig {
    VaggaContainerConfig {
        setup,
        environ: BTreeMap::new(),
        environ_file: None,
        volumes: BTreeMap::new(),
        default_shell: Vec::new(),
        data_dirs: Vec::new(),
        image_cache_url: None,
        image_cache_sha256: None,
        image_cache_keyring: None,
        ..template.clone()
    }
}

/// The build steps of a Dockerfile's target stage, and of the helper containers that it depends on.
struct ExpandedDockerfile {
    steps: Vec<SetupStep>,
    dependencies: Vec<(String, Vec<SetupStep>)>,
}

/// Identifies each instruction of a stage by its build context and by all instructions up to it.
fn set_history_keys(steps: &mut [SetupStep], context: &Path) {
    let mut key = context.to_string_lossy().into_owned();
    for step in steps {
        if let SetupStep::Instruction(instruction) = step {
            let text = serde_json::to_string(&instruction.op).unwrap_or_default();
            key = hash_strings::<sha2::Sha256>([key.as_str(), &text]);
            instruction.history_key.clone_from(&key);
        }
    }
}

/// Returns a one-line error message with the file position if the Dockerfile cannot be built.
pub fn find_error(step: &DockerfileStep, project: &Path) -> Option<String> {
    expand_dockerfile(step, "", project, &DockerfileSteps::new()).err()
}

fn plan(
    step: &DockerfileStep,
    project: &ConfinedRootDir,
    base_triggers: &BTreeMap<String, Vec<LocatedDockerInstruction>>,
) -> Result<DockerfileBuildPlan, String> {
    let path = &step.path;
    let read = || context::read(project, path);
    let text = step.text.clone().map_or_else(read, Ok).map_err(|e| {
        if is_escape_error(&e) {
            format!("{path:?} is a symlink that points outside the project; replace it with a copy")
        } else {
            format!("cannot read {path:?}: {e}")
        }
    })?;
    let request = DockerfileBuildRequest {
        target: step.target.as_deref(),
        args: &step.args,
        platform: &OciPlatform::target().to_string(),
        build_platform: &OciPlatform::host().to_string(),
        base_triggers,
    };
    stage::plan(&text, request)
        .map_err(|error| format!("{}:{}: {}", path.display(), error.line, error.message))
}

fn expand_dockerfile(
    step: &DockerfileStep,
    prefix: &str,
    project: &Path,
    others: &DockerfileSteps,
) -> Result<ExpandedDockerfile, String> {
    let path = &step.path;
    let project = ConfinedRootDir::open(project).map_err(|e| format!("cannot open {project:?}: {e}"))?;
    let mut base_triggers = BTreeMap::new();
    for (image, container) in &step.images {
        // The base container reports its own errors.
        if let Some(Ok(base)) = others
            .get(container)
            .map(|base| plan(base, &project, &BTreeMap::new()))
        {
            base_triggers.insert(image.clone(), base.triggers);
        }
    }
    let DockerfileBuildPlan {
        steps,
        dependencies,
        escape,
        ..
    } = plan(step, &project, &base_triggers)?;
    let dockerfile_dir = || path.parent().map(Path::to_path_buf).unwrap_or_default();
    let dir: PathBuf = step.context.clone().unwrap_or_else(dockerfile_dir);
    let context = DockerBuildContext {
        ssh_ids: step.ssh.clone(),
        ..DockerBuildContext::open(&project, &dir, path, &step.secrets)?
    };
    let container_name = |key: &str| format!("{prefix}{STAGE_SEPARATOR}{key}");
    let to_steps = |all: Vec<LocatedDockerInstruction>, is_dependency: bool| {
        let only_provides_files = is_dependency && all.len() == 1;
        let instruction = |mut planned: LocatedDockerInstruction| {
            for key in planned.op.containers_mut() {
                *key = container_name(key);
            }
            remove_undefined_secrets(&mut planned.op, step);
            SetupStep::Instruction(DockerfileInstructionStep {
                location: format!("{}:{}", path.display(), planned.line),
                op: planned.op,
                title: planned.title,
                context: context.clone(),
                port_instructions: Vec::new(),
                history_key: String::new(),
                only_provides_files,
                escape,
            })
        };
        let to_step = |planned: LocatedDockerInstruction| match &planned.op {
            DockerfileOperation::From { image, .. } if step.images.contains_key(image) => {
                SetupStep::Container(BaseContainerStep(
                    step.images.get(image).cloned().unwrap_or_default(),
                ))
            }
            _ => instruction(planned),
        };
        let mut steps = all
            .into_iter()
            .filter(|planned| !matches!(planned.op, DockerfileOperation::Expose(_)))
            .flat_map(|planned| extra_dependency_steps(&planned).into_iter().chain([planned]))
            .map(to_step)
            .collect::<Vec<SetupStep>>();
        if !context.checkouts.is_empty() {
            set_history_keys(&mut steps, &context.dir);
        }
        steps
    };
    let port_instructions = port_instructions(&steps);
    let mut steps = to_steps(steps, false);
    if let Some(SetupStep::Instruction(last)) = steps.last_mut() {
        last.port_instructions = port_instructions;
    }
    Ok(ExpandedDockerfile {
        steps,
        dependencies: dependencies
            .into_iter()
            .map(|(key, steps)| (container_name(&key), to_steps(steps, true)))
            .collect(),
    })
}

/// Returns the instructions that determine the exposed ports.
fn port_instructions(steps: &[LocatedDockerInstruction]) -> Vec<DockerfileOperation> {
    use DockerfileOperation::{Arg, Env, Expose};
    let ops = || steps.iter().map(|planned| &planned.op);
    let count = ops()
        .rposition(|op| matches!(op, Expose(_)))
        .map_or(0, |last| last + 1);
    ops()
        .take(count)
        .filter(|op| matches!(op, Arg { .. } | Env(_) | Expose(_)))
        .cloned()
        .collect()
}

/// A `RUN` instruction can mount files from several containers, but a build step can depend on only one.
/// Returns an extra step for each mounted container after the first. Each extra step declares that
/// dependency.
fn extra_dependency_steps(planned: &LocatedDockerInstruction) -> Vec<LocatedDockerInstruction> {
    let DockerfileOperation::Run(run) = &planned.op else {
        return Vec::new();
    };
    let mut names: Vec<&str> = run.mounts.iter().filter_map(|mount| mount.container()).collect();
    names.dedup();
    let need = |name: &&str| LocatedDockerInstruction {
        op: DockerfileOperation::Need(name.to_string()),
        ..planned.clone()
    };
    names.iter().skip(1).map(need).collect()
}

/// Removes the optional secret mounts that `step` does not define, so that they do not affect the version.
fn remove_undefined_secrets(op: &mut DockerfileOperation, step: &DockerfileStep) {
    if let DockerfileOperation::Run(run) = op {
        run.mounts.retain(|mount| match &mount.kind {
            DockerfileMountKind::Secret(secret) => secret.required || step.secrets.contains_key(&secret.id),
            _ => true,
        });
    }
}
