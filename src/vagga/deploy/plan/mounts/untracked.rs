//! Finds the files of mounted directories and build contexts that only development has. Such a file often holds logins.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::binds::project_source;
use crate::plan::facts::CheckoutFacts;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::project_files::{is_accepted, summarize, untracked_entry};
use crate::plan::question::{AnswerChoice, AnswerStep, QuestionStage};

pub fn check(
    context: &DeploymentContext,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let mut sources = BTreeSet::new();
    let mut handled = BTreeSet::new();
    let mut data_dirs = BTreeSet::new();
    for process in processes.iter().filter(|process| !process.is_on_demand()) {
        let mounts = &process.mounts;
        handled.extend(
            process
                .info
                .volumes
                .values()
                .filter_map(project_source)
                .map(Path::to_path_buf),
        );
        for (point, mount) in mounts {
            let Some(source) = mount.code_source() else {
                continue;
            };
            sources.extend((!mount.is_file()).then(|| source.clone()));
            let hidden = mounts.keys().filter_map(|inner| inner.strip_prefix(point).ok());
            handled.extend(hidden.map(|relative| source.join(relative)));
            let volumes = process
                .record
                .volumes
                .keys()
                .filter_map(|inner| inner.strip_prefix(point).ok());
            data_dirs.extend(volumes.map(|relative| source.join(relative)));
        }
    }
    let sources = BTreeSet::from_iter(sources.iter().map(PathBuf::as_path));
    let file = context.file;
    let mut untracked = context
        .files
        .untracked_in_mounts(context.checkout, file, &sources);
    // A mount's own source has its own check, and a path under another mount is hidden in development too.
    untracked.retain(|path| !is_handled(context.checkout, path, &handled));
    // A mount of code can be inside a volume again.
    untracked.retain(|path| {
        let innermost = path
            .ancestors()
            .find(|dir| sources.contains(dir) || data_dirs.contains(*dir));
        innermost.is_none_or(|dir| sources.contains(dir))
    });
    untracked.retain(|path| !is_accepted(file, path));
    let mut copied = BTreeSet::from_iter(context.build_context.forgotten_files.clone());
    if processes.iter().any(|process| !process.merged_dirs.is_empty()) {
        copied.extend(context.files.forgotten(context.checkout));
    }
    copied.retain(|copy| !is_accepted(file, copy) && !untracked.iter().any(|path| copy.starts_with(path)));
    // A build cannot get a secret file.
    let are_all_mounted = copied.is_empty();
    untracked.extend(copied);
    let Some(names) = summarize(&untracked) else {
        return;
    };
    // One entry stands for a directory without tracked files.
    let roots = context.checkout.git().untracked_paths();
    let root_of = |path| {
        roots
            .iter()
            .find(|root| PathBuf::as_path(path).starts_with(root))
            .unwrap_or(path)
    };
    let entries = BTreeSet::from_iter(untracked.iter().map(|path| untracked_entry(root_of(path))));
    let entries = Vec::from_iter(entries);
    let problem = format!("Production would lack these files, because git does not track them: {names}");
    let mut choices = vec![AnswerChoice::new(
        "ignore",
        "production does not need them",
        [AnswerStep::Ignore(entries.clone())],
    )];
    if are_all_mounted
        && untracked
            .iter()
            .all(|path| context.checkout.entry(path).is_some_and(|entry| !entry.is_dir))
    {
        let steps = untracked.iter().map(|path| AnswerStep::EnterSecretFile {
            path: path.display().to_string(),
            alternatives: Vec::new(),
        });
        choices.push(AnswerChoice::new(
            "secret",
            "store them encrypted in the deploy file",
            Vec::from_iter(steps),
        ));
    }
    choices.push(AnswerChoice::new(
        "include",
        "upload them unencrypted with each release",
        [AnswerStep::Include(untracked)],
    ));
    choices.push(AnswerChoice::stop());
    problems.ask(QuestionStage::Details, &problem, AnswerStep::Choose(choices));
    let fix = format!(
        "Add them with `git add`, list them under `include`, or make their directory `data`. Encrypt a mounted secret \
         file with `{}` instead.",
        file.secret_command("--file PATH < PATH")
    );
    problems.add_difference(entries, problem, fix);
}

/// Returns whether `path` is one of the paths `handled`, or a directory that contains nothing else.
fn is_handled(checkout: &dyn CheckoutFacts, path: &Path, handled: &BTreeSet<PathBuf>) -> bool {
    let has_only_handled = || {
        let names = checkout.list_dir(path);
        names.is_some_and(|names| {
            names
                .iter()
                .all(|name| is_handled(checkout, &path.join(name), handled))
        })
    };
    handled.contains(path) || handled.iter().any(|inner| inner.starts_with(path)) && has_only_handled()
}
