//! The settings of a service that 0.16 ignored: its capabilities, sysctls and terminal, and its entry point in `run`.

use common::application::process::DeployedApplication;

use crate::migrate::was_deployed_before_0_17;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::run_commands::entrypoint_command_name;
use crate::plan::values::env_files::list;

/// Returns the Compose keys that give `process` other privileges than it had under 0.16.
fn privilege_keys(process: &PlannedReleaseProcess) -> impl Iterator<Item = &'static str> + use<> {
    let keys = [
        ("cap_drop", process.info.limits_production_capabilities()),
        ("sysctls", !process.info.sysctls.is_empty()),
    ];
    keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key))
}

/// lithos 0.16 refuses the keys for these settings. A service can do without a terminal until all nodes are upgraded.
pub fn check_nodes(
    processes: &mut [PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let Some(nodes) = list(&context.file.fingerprints.outdated_nodes) else {
        return;
    };
    for process in processes {
        let name = &process.original_name;
        for key in privilege_keys(process) {
            problems.add(
                format!("{name} has `{key}`, but lithos on {nodes} is too old to apply it."),
                "Upgrade all nodes with `verwalter setup`.",
            );
        }
        if process.is_service() && (process.info.tty || process.info.stdin_open) {
            (process.info.tty, process.info.stdin_open) = (false, false);
            context.notes.info(format!(
                "{name}: `tty` and `stdin_open` apply once you have upgraded {nodes}"
            ));
        }
    }
}

/// Returns the changes that the user must confirm, because no edit of the project has caused them.
pub fn notes(processes: &[PlannedReleaseProcess], deployed: &DeployedApplication) -> Vec<String> {
    if !was_deployed_before_0_17(deployed) {
        return Vec::new();
    }
    let mut notes = Vec::new();
    let mut with_entrypoint = Vec::new();
    for process in processes
        .iter()
        .filter(|process| !process.is_copy() && deployed.processes.contains_key(&process.name))
    {
        let name = &process.name;
        notes.extend(privilege_keys(process).map(|key| format!("{name}: `{key}` now applies")));
        let command = entrypoint_command_name(name);
        if processes.iter().any(|other| other.name == command) {
            with_entrypoint.push(name.as_str());
        }
    }
    if !with_entrypoint.is_empty() {
        notes.push(format!(
            "`vagga run --on` now passes its command to the entry point of {}; to bypass it, add --entrypoint ''. These \
             services restart once, which discards their files outside volumes",
            with_entrypoint.join(", ")
        ));
    }
    notes
}
