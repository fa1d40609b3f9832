//! Asks the user about the mounts that could be either code or data, and reads the answers from the deploy file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::service::MountedService;
use crate::application::deploy_file::MountPurpose;
use crate::application::problems::DeploymentProblems;
use crate::application::production::DeploymentContext;

/// Returns whether two keys of `mounts` name the same path, as `./data` and `data/` do.
fn is_same_key(first: &str, second: &str) -> bool {
    Path::new(".").join(first) == Path::new(".").join(second)
}

/// Returns the entry `key` of `mounts` in the deploy file.
pub fn answer(context: &DeploymentContext, key: &str) -> Option<MountPurpose> {
    let mut entries = context.file.config.mounts.iter();
    entries
        .find(|(other, _)| is_same_key(key, other))
        .map(|(_, purpose)| *purpose)
}

/// The undecided mounts. Each has its key for `mounts`, and a description with its source location.
#[derive(Default)]
pub struct MountQuestions(BTreeMap<String, String>);

impl MountQuestions {
    pub fn ask(&mut self, key: &str, description: String) {
        self.0.entry(key.into()).or_insert(description);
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
        for key in file.config.mounts.keys().filter(|_| has_all_images) {
            if !known.iter().any(|other| is_same_key(key, other)) {
                let error = file.error(&["mounts", key], &format!("no deployed service mounts {key:?}"));
                problems.add(
                    error.message,
                    format!("Remove the entry, or choose from {known:?}."),
                );
            }
        }
        if self.0.is_empty() {
            return;
        }
        let descriptions: String = self.0.values().map(|text| format!("\n  {text}")).collect();
        let lines: String = self
            .0
            .keys()
            .map(|key| format!("\n    {key:?}: CHOICE"))
            .collect();
        problems.add(
            format!("These mounts could hold either code or data:{descriptions}"),
            format!(
                "Add this to {}:\n  mounts:{lines}\nReplace each CHOICE with one of:\n  \
                 data   a volume keeps what the service writes; later releases do not update its files\n  \
                 code   each release replaces the files; what the service writes is lost at a restart\n  \
                 omit   nothing is mounted, so the service sees the files of its image",
                file.name
            ),
        );
    }
}
