//! Lets the user choose between the existing data and an empty volume when a mount point gets another volume.
//!
//! The choice is only an offer, because the nodes refuse a release that detaches a volume without a confirmation.

use std::collections::BTreeSet;
use std::path::Path;

use super::binds::join;
use crate::lithos::release_mounts::{ReleaseMount, ReleaseMounts};
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::question::{AnswerChoice, AnswerStep, QuestionStage};

/// Starts the accepted entry that stands for `--detach-volume`.
pub const DETACH_PREFIX: &str = "detach-volume:";

/// Applies `volume-names` of the deploy file.
pub fn apply_names(context: &DeploymentContext, mounts: &mut ReleaseMounts) {
    let rename = |path: &mut String| {
        let mut names = context.file.config.volume_names.iter().rev();
        let stored = names.find_map(|(name, stored)| {
            let rest = Path::new(path.as_str()).strip_prefix(name).ok()?;
            Some(join(stored.as_ref(), rest).display().to_string())
        });
        if let Some(stored) = stored {
            *path = stored;
        }
    };
    for mount in mounts.values_mut() {
        if let ReleaseMount::Volume(volume) = mount {
            rename(&mut volume.path);
            volume
                .checkout
                .iter_mut()
                .for_each(|checkout| rename(&mut checkout.volume));
        }
    }
}

pub fn ask(
    context: &DeploymentContext,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let running = context.deployed.processes.values();
    let in_use = BTreeSet::from_iter(running.flat_map(|process| process.volumes.values()));
    let mut asked = BTreeSet::new();
    for service in processes.iter().filter(|process| process.is_service()) {
        let Some(running) = context.deployed.processes.get(&service.name) else {
            continue;
        };
        let volumes = &service.record.volumes;
        for (point, old) in &running.volumes {
            let is_kept = volumes
                .values()
                .any(|volume| Path::new(old).starts_with(&volume.value.name));
            let Some(new) = volumes.get(Path::new(point)).map(|volume| &volume.value.name) else {
                continue;
            };
            let old_name = old.split('/').next().unwrap_or(old);
            let detachment = format!("{DETACH_PREFIX}{old_name}");
            let has_answer = file.accepted_once.contains(&detachment)
                || file.config.volume_names.values().any(|name| name == new);
            if is_kept || has_answer || in_use.contains(new) || !asked.insert(new) {
                continue;
            }
            let change = format!(
                "{} has its data at {point} in the volume {old}, but the project now mounts {new} there",
                service.name
            );
            context.notes.info(format!(
                "{change}; to keep the data, add `volume-names: {{{new}: {old}}}` to {}, and to start without it, pass \
                 `--detach-volume {old_name}`",
                file.name
            ));
            let choices = vec![
                AnswerChoice::new(
                    "keep",
                    "continue with the existing data",
                    [AnswerStep::SetVolumeName {
                        name: new.clone(),
                        stored: old.clone(),
                    }],
                )
                .by_default(),
                AnswerChoice::new(
                    "empty",
                    format!("start without that data, which stays on the node in {old_name}"),
                    [AnswerStep::AcceptOnce(detachment)],
                ),
                AnswerChoice::stop(),
            ];
            problems.ask(
                QuestionStage::Offers,
                format!("{change}."),
                AnswerStep::Choose(choices),
            );
        }
    }
}
