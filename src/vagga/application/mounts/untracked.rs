//! Finds the files of mounted directories that only development has. Such a file often holds logins.

use std::collections::BTreeSet;
use std::path::Path;

use super::binds::project_source;
use crate::application::plan::PlannedReleaseProcess;
use crate::application::problems::DeploymentProblems;
use crate::application::production::DeploymentContext;
use crate::application::project_files::summarize;
use crate::application::rules::DeploymentRules;
use crate::config::VaggaProject;
use crate::to_lithos::release_mounts::ReleaseMount;

/// The entry of `ignore` with which the user accepts the missing files.
const IGNORE_ENTRY: &str = "untracked-files";

pub fn check(
    project: &VaggaProject,
    context: &DeploymentContext,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let (mut sources, mut handled) = (BTreeSet::<&Path>::new(), BTreeSet::new());
    for process in processes.iter().filter(|process| !process.is_on_demand()) {
        let mounts = &process.settings.mounts;
        handled.extend(
            process
                .info
                .volumes
                .values()
                .filter_map(project_source)
                .map(Path::to_path_buf),
        );
        for (point, mount) in mounts {
            let ReleaseMount::ProjectFiles { copy, .. } = mount else {
                continue;
            };
            sources.extend((!copy.is_file).then_some(copy.source.as_path()));
            let hidden = mounts.keys().filter_map(|inner| inner.strip_prefix(point).ok());
            handled.extend(hidden.map(|relative| copy.source.join(relative)));
        }
    }
    let file = context.file;
    let mut untracked = context.files.untracked_in_mounts(project, file, &sources);
    // A mount's own source has its own check, and a path under another mount is hidden in development too.
    untracked.retain(|path| !handled.contains(path));
    let Some(names) = summarize(&untracked) else {
        return;
    };
    if context.rules == DeploymentRules::V0_11 || file.config.ignore.iter().any(|entry| entry == IGNORE_ENTRY)
    {
        return log::warn!("mounted files that git does not track are not deployed: {names}");
    }
    problems.add(
        format!("Production would lack these mounted files, because git does not track them: {names}"),
        format!(
            "Encrypt a secret file with `vagga --on {} _secret --file PATH < PATH`. Add other files with `git add`, \
             or list them under `include`.\nIf production does not need them, add `{IGNORE_ENTRY}` to the list \
             `ignore` in {}, or make their directory `data`.",
            file.application, file.name
        ),
    );
}
