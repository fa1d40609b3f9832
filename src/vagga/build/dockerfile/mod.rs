//! Implements `!Dockerfile`, which builds directly from an unmodified Dockerfile so that the file remains the
//! single source of truth.
//!
//! Loading a project replaces the step with the instructions of its target stage. Each instruction becomes a
//! step with its own layer. Stages and images that files are copied from become separate containers named
//! `FILE@STAGE`. The image version depends only on the instructions and the files that they read.
//!
//! A Dockerfile is treated as untrusted code. Its commands cannot see the project directory, and it can copy
//! only files inside the project.

mod alone;
mod context;
mod copy;
mod instruction;
mod run;
mod stage;
mod text;
mod words;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::sys::path::{leads_out, Root};
use crate::vagga::build::step::containers::container::Container as Base;
use crate::vagga::build::step::containers::dockerfile::{Dockerfile, Instruction};
use crate::vagga::build::step::Step;
use crate::vagga::config::{Config, Container};
use crate::vagga::oci::Platform;

pub use alone::alone;
pub use context::Context;
pub use copy::{copy, enter, hash as hash_copy};
use instruction::MountKind;
pub use instruction::{Op, Program};
pub use run::{hash as hash_mounts, run};
use stage::{Placed, Plan, Request};
pub use words::{expand, expand_document};

/// Separates the file name from the stage name in the name of a generated container.
const OF_STAGE: char = '@';

/// Replaces the `!Dockerfile` step of every container with the Dockerfile's instructions.
///
/// If expansion fails, the step is left in place and reports the error when its version is computed. This
/// keeps the other containers usable.
pub fn expand_all(config: &mut Config, project: &Path) {
    let is_dockerfile = |container: &Container| {
        let mut steps = container.setup.iter();
        steps.any(|step| matches!(step, Step::Dockerfile(_)))
    };
    let names: Vec<String> = config
        .containers
        .iter()
        .filter(|(_, container)| is_dockerfile(container))
        .map(|(name, _)| name.clone())
        .collect();
    for name in names {
        let Some(container) = config.containers.get(&name) else {
            continue;
        };
        let (like, first) = (container.clone(), container.setup.first());
        let Some(Step::Dockerfile(step)) = first else {
            continue;
        };
        let file = step.path.to_string_lossy().replace('/', "_");
        // Containers built from the same file share its stages, unless they resolve a stage differently.
        let mut prefixes = (1..).map(|n| {
            if n == 1 {
                file.clone()
            } else {
                format!("{file}-{n}")
            }
        });
        let found = prefixes.find_map(|prefix| match read(step, &prefix, project) {
            Err(_) => Some(None),
            Ok(found) => {
                let mut others = found.others.iter();
                let is_free = others.all(|(stage, setup)| match config.containers.get(stage) {
                    Some(other) => *other == only(&like, setup.clone()),
                    None => true,
                });
                is_free.then_some(Some(found))
            }
        });
        let Some(Some(found)) = found else {
            continue;
        };
        for (stage, setup) in found.others {
            config
                .containers
                .entry(stage)
                .or_insert_with(|| only(&like, setup));
        }
        if let Some(container) = config.containers.get_mut(&name) {
            container.setup.splice(..1, found.steps);
        }
    }
}

/// Creates a helper container that only provides files. It inherits the ID mappings of `template`, but none
/// of its runtime configuration.
fn only(like: &Container, setup: Vec<Step>) -> Container {
    Container {
        setup,
        environ: BTreeMap::new(),
        environ_file: None,
        volumes: BTreeMap::new(),
        default_shell: Vec::new(),
        data_dirs: Vec::new(),
        image_cache_url: None,
        image_cache_sha256: None,
        image_cache_keyring: None,
        ..like.clone()
    }
}

/// The build steps of a Dockerfile's target stage, and of the helper containers that it depends on.
struct Found {
    steps: Vec<Step>,
    others: Vec<(String, Vec<Step>)>,
}

/// Returns a one-line error message with the file position if the Dockerfile cannot be built.
pub fn fault(step: &Dockerfile, project: &Path) -> Option<String> {
    read(step, "", project).err()
}

fn read(step: &Dockerfile, prefix: &str, project: &Path) -> Result<Found, String> {
    let path = &step.path;
    let project = Root::open(project).map_err(|e| format!("cannot open {project:?}: {e}"))?;
    let text = context::read(&project, path).map_err(|e| match leads_out(&e) {
        true => format!("{path:?} is a symlink that points outside the project; replace it with a copy"),
        false => format!("cannot read {path:?}: {e}"),
    })?;
    let beside = || path.parent().map(Path::to_path_buf).unwrap_or_default();
    let dir: PathBuf = step.context.clone().unwrap_or_else(beside);
    let context = Context::open(&project, &dir, path)?;
    let request = Request {
        target: step.target.as_deref(),
        args: &step.args,
        platform: &Platform::host().to_string(),
    };
    let Plan {
        steps,
        others,
        escape,
    } = stage::plan(&text, request)
        .map_err(|fault| format!("{}:{}: {}", path.display(), fault.line, fault.text))?;
    let named = |key: &str| format!("{prefix}{OF_STAGE}{key}");
    let steps_of = |all: Vec<Placed>| {
        let instruction = |placed: Placed| {
            Step::Instruction(Instruction {
                place: format!("{}:{}", path.display(), placed.line),
                op: with_containers(placed.op, &named),
                title: placed.title,
                context: context.clone(),
                escape,
            })
        };
        let step_of = |placed: Placed| match &placed.op {
            Op::From { image, .. } if step.images.contains_key(image) => {
                Step::Container(Base(step.images.get(image).cloned().unwrap_or_default()))
            }
            _ => instruction(placed),
        };
        all.into_iter()
            .flat_map(|placed| needs(&placed).into_iter().chain([placed]))
            .map(step_of)
            .collect::<Vec<Step>>()
    };
    Ok(Found {
        steps: steps_of(steps),
        others: others
            .into_iter()
            .map(|(key, steps)| (named(&key), steps_of(steps)))
            .collect(),
    })
}

/// Returns a dependency step for each additional container that a `RUN` instruction mounts. A step can depend
/// on only one container, and the `RUN` step itself covers the first mount.
fn needs(placed: &Placed) -> Vec<Placed> {
    let Op::Run(run) = &placed.op else {
        return Vec::new();
    };
    let mut names: Vec<&str> = run.mounts.iter().filter_map(|mount| mount.container()).collect();
    names.dedup();
    let need = |name: &&str| Placed {
        op: Op::Need(name.to_string()),
        ..placed.clone()
    };
    names.iter().skip(1).map(need).collect()
}

/// Replaces the stage keys in `op` with the names of the containers that build those stages.
fn with_containers(mut op: Op, named: &dyn Fn(&str) -> String) -> Op {
    match &mut op {
        Op::Need(key) => *key = named(key),
        Op::Copy(copy) => copy.from = copy.from.take().map(|key| named(&key)),
        Op::Run(run) => {
            for mount in &mut run.mounts {
                if let MountKind::Bind { from, .. } = &mut mount.kind {
                    *from = from.take().map(|key| named(&key));
                }
            }
        }
        _ => {}
    }
    op
}
