//! Asks the user about the mounts that could be either code or data, and reads the answers from the deploy file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use common::application::process::MountKinds;

use super::service::MountedService;
use crate::deploy_file::MountPurpose;
use crate::plan::problems::DeploymentProblems;
use crate::plan::production::DeploymentContext;
use crate::plan::question::{AnswerChoice, AnswerStep, QuestionStage};

pub const NOT_A_CHECKOUT: &str = "but only a directory of the project can be a `checkout`";
pub const CHECKOUT_DESCRIPTION: &str = "each release updates the tracked files, like `git pull`, and all others stay; no rolling updates or failover";

const PURPOSES: [(MountPurpose, &str); 4] = [
    (
        MountPurpose::data,
        "a volume keeps what the service writes; later releases do not update its files",
    ),
    (
        MountPurpose::code,
        "each release replaces the files; `deploy` first asks about those that the service has written",
    ),
    (
        MountPurpose::omit,
        "nothing is mounted, so the service sees the files of its image",
    ),
    (MountPurpose::checkout, CHECKOUT_DESCRIPTION),
];

/// Returns the answer that sets the entry `key` of `mounts`.
pub fn choice(key: &str, purpose: MountPurpose, description: &str) -> AnswerChoice {
    AnswerChoice::new(
        &format!("{purpose:?}"),
        description,
        [AnswerStep::SetMount(key.into(), purpose)],
    )
}

/// Returns whether two keys of `mounts` name the same path, as `./data` and `data/` do.
pub fn is_same_key(first: &str, second: &str) -> bool {
    Path::new(".").join(first) == Path::new(".").join(second)
}

/// Returns the entry `key` of `mounts` in the deploy file.
pub fn answer(context: &DeploymentContext, key: &str) -> Option<MountPurpose> {
    let mut entries = context.file.config.mounts.iter();
    entries
        .find(|(other, _)| is_same_key(key, other))
        .map(|(_, purpose)| *purpose)
}

/// The undecided mounts, by their key for `mounts`.
#[derive(Default)]
pub struct MountQuestions {
    /// The description of each mount, with its source location.
    descriptions: BTreeMap<String, String>,
    /// The recommendation for each writable directory with tracked files: `omit` if it covers the image's own copy of them, or
    /// else `checkout`.
    recommended: BTreeMap<String, MountPurpose>,
    /// The decisions for the next deployment to compare with. A release lists its volumes itself.
    pub kinds: MountKinds,
}

impl MountQuestions {
    /// Returns the purpose of the mount `key`, or the reason why the user must decide. Only the deploy file can change
    /// the purpose that the running release has. `volume` is the name that the mount has as a volume.
    pub fn decide(
        &mut self,
        context: &DeploymentContext,
        (key, volume): (&str, &str),
        default: impl FnOnce() -> Result<MountPurpose, &'static str>,
    ) -> Result<MountPurpose, String> {
        let purpose = match answer(context, key) {
            Some(purpose) => purpose,
            None => match (default()?, context.deployed.mount_kinds.get(volume)) {
                (purpose, Some(running)) if *running != format!("{purpose:?}") => {
                    return Err(format!("which would change from `{running}` to `{purpose:?}`"));
                }
                (purpose, _) => purpose,
            },
        };
        if !matches!(purpose, MountPurpose::data) {
            self.kinds.insert(volume.into(), format!("{purpose:?}"));
        }
        Ok(purpose)
    }

    pub fn ask(&mut self, key: &str, description: String) {
        self.descriptions.entry(key.into()).or_insert(description);
    }

    pub fn recommend(&mut self, key: &str, purpose: MountPurpose) {
        self.recommended.insert(key.into(), purpose);
    }

    /// Reports the undecided mounts as one problem, and each entry of `mounts` that matches nothing.
    pub fn report(
        self,
        context: &DeploymentContext,
        services: &[MountedService],
        problems: &mut DeploymentProblems,
    ) {
        let file = context.file;
        let known = Vec::from_iter(BTreeSet::from_iter(
            services.iter().flat_map(MountedService::mount_keys),
        ));
        let has_all_images = services
            .iter()
            .all(|service| context.images.contains_key(&service.process.info.container));
        for (key, purpose) in &file.config.mounts {
            if !has_all_images || known.iter().any(|other| is_same_key(key, other)) {
                continue;
            }
            if services.iter().any(|service| service.has_named_volume(key)) {
                let error = file.error(
                    &["mounts", key],
                    &format!("{key:?} is a named volume, which is always data"),
                );
                problems.add(
                    error.message,
                    "Remove the entry. To update the volume's files with each release, copy them in a job.",
                );
            } else {
                let error = file.error(&["mounts", key], &format!("no deployed service mounts {key:?}"));
                let mut hint = if known.is_empty() {
                    "Correct or remove the entry.".into()
                } else {
                    format!("Remove the entry, or choose from {known:?}.")
                };
                hint += if *purpose == MountPurpose::data {
                    "\nTo keep a directory outside the mounts, write its absolute path in the container. The image must \
                     have that directory, so add `RUN mkdir -p PATH` to the Dockerfile if necessary."
                } else {
                    " Any other directory can only be `data`."
                };
                problems.add(error.message, hint);
            }
        }
        if self.descriptions.is_empty() {
            return;
        }
        let advice = |key: &String| match self.recommended.get(key) {
            Some(MountPurpose::omit) => format!(
                "\nFor {key:?}, `omit` is recommended: the image already has the code, and a mount hides the \
                 files that the build has added.\nIf the service or a job keeps files there, such as an SQLite database or \
                 uploads, choose `checkout`."
            ),
            Some(purpose) => format!("\nFor {key:?}, `{purpose:?}` behaves like Compose on a server."),
            None => String::new(),
        };
        let offered = |has_tracked_files: bool| {
            let purposes = PURPOSES.into_iter();
            purposes.filter(move |(purpose, _)| has_tracked_files || *purpose != MountPurpose::checkout)
        };
        for (key, text) in &self.descriptions {
            let recommended = self.recommended.get(key);
            let choices =
                Vec::from_iter(
                    offered(recommended.is_some()).map(|(purpose, description)| AnswerChoice {
                        // Only the user knows whether `omit` would leave data without a backup.
                        is_default: purpose == MountPurpose::checkout && recommended == Some(&purpose),
                        ..choice(key, purpose, description)
                    }),
                );
            problems.ask(
                QuestionStage::Details,
                format!("{text}. Does it hold data or code?{}", advice(key)),
                AnswerStep::Choose(choices),
            );
        }
        let purposes = offered(!self.recommended.is_empty());
        let purposes = String::from_iter(
            purposes.map(|(purpose, description)| format!("\n  {:8}  {description}", format!("{purpose:?}"))),
        );
        let descriptions: String = self
            .descriptions
            .values()
            .map(|text| format!("\n  {text}"))
            .collect();
        let lines: String = self
            .descriptions
            .keys()
            .map(|key| format!("\n    {key:?}: CHOICE"))
            .collect();
        problems.add(
            format!("These mounts could hold either code or data:{descriptions}"),
            format!(
                "Add this to {}:\n  mounts:{lines}\nReplace each CHOICE with one of:{purposes}{}",
                file.name,
                String::from_iter(self.descriptions.keys().map(advice))
            ),
        );
    }
}
