//! Converts the running releases and the secrets that earlier versions have written. The planner gets only the results.
//!
//! Versions up to 0.16 had three sets of deployment rules, named 0.11, 0.12 and 0.14. The planner has only the last
//! one. An application with an earlier release moves to it with one confirmed plan.

use common::application::process::DeployedApplication;
use common::secrets::SecretFingerprints;
use vagga_base::failure::{VaggaError, exit};

use crate::deploy_file::ApplicationDeployConfig;
use crate::plan::mounts::BindSource;
use crate::plan::mounts::running::{DIRECTORY, SANDBOX_PATH, directory_key, path_in_enclosing_volume};
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::values::production_values::ValuesByName;
use crate::plan::values::{env_files, env_text};

/// The value of `BUILD_CONTEXT_VARIABLE`. A release without it is older than 0.17.
pub(crate) const BUILD_CONTEXT: &str = "tracked";
/// The value of `--accept` that confirms the move from the rules of 0.11 or 0.12.
const OLDER_DEFAULTS_ENTRY: &str = "older-defaults";

const CHANGES_SINCE_0_16: [&str; 4] = [
    "the running release is from before vagga 0.17, so its services may restart once, which discards their files \
     outside volumes",
    "builds no longer get the files that git ignores; if production needs one, list it under `include`",
    "any `cap_drop`, `sysctls` and `network_mode: none` now apply",
    "`vagga run --on` now passes its command to the entry point; to bypass it, add --entrypoint ''",
];
const CHANGES_SINCE_0_12: [&str; 1] =
    ["another service or port may become public; to keep the running ones, set `public` and `ports`"];
const CHANGES_SINCE_0_11: [&str; 6] = [
    "a value of the deploy file may no longer replace a service's own variable of that name; to keep it, list the \
     name under `extra-variables`",
    "a secret now fills ${NAME} even if the project has a default for it",
    "the password in a URL now follows that of its database; to keep the URL, store it as a secret",
    "`localhost` in a variable is no longer replaced with the name of a service",
    "any limits and aliases in the Compose files now apply",
    "a mounted project directory hides the image's files there, instead of being merged with them",
];

/// The releases of vagga 0.11 do not name their rules.
fn has_rules_of_0_11(deployed: &DeployedApplication) -> bool {
    deployed.version.is_some() && matches!(deployed.rules.as_deref(), None | Some("0.11"))
}

/// Returns the changes that the user must confirm, because no edit of the project has caused them.
///
/// Older rules can change a production value or the public service, and many scripts always pass `--yes`. Unless the
/// deployment `spares_production`, it therefore stops until `accepted` has the entry for that move.
pub(crate) fn upgrade_notes(
    deployed: &DeployedApplication,
    application: &str,
    accepted: &[String],
    spares_production: bool,
) -> Result<Vec<String>, VaggaError> {
    let mut notes = Vec::new();
    if has_rules_of_0_11(deployed) {
        notes.extend(CHANGES_SINCE_0_12);
        notes.extend(CHANGES_SINCE_0_11);
    } else if deployed.rules.as_deref() == Some("0.12") {
        notes.extend(CHANGES_SINCE_0_12);
    }
    let is_accepted = spares_production || accepted.iter().any(|entry| entry == OLDER_DEFAULTS_ENTRY);
    if !notes.is_empty() && !is_accepted {
        let message = format!(
            "cannot deploy {application}: it runs with older defaults, and the current ones differ:\n  {}",
            notes.join("\n  ")
        );
        return Err(VaggaError::new(message).with_exit(exit::CONFIG).with_hint(format!(
            "nothing was changed; review `vagga deploy --on {application} --dry-run`, and then deploy once with \
             `--accept {OLDER_DEFAULTS_ENTRY}`"
        )));
    }
    if deployed.version.is_some() && deployed.build_context.is_none() {
        notes.extend(CHANGES_SINCE_0_16);
    }
    Ok(notes.into_iter().map(String::from).collect())
}

/// Returns `deployed` with the mounts that a release of 0.11 has not recorded. The `processes` of the project name them.
pub(crate) fn running_release(
    deployed: &DeployedApplication,
    processes: &[PlannedReleaseProcess],
) -> DeployedApplication {
    let mut converted = deployed.clone();
    if !has_rules_of_0_11(deployed) {
        return converted;
    }
    // 0.11 created a directory for every source that the checkout lacked.
    for volume in deployed
        .processes
        .values()
        .flat_map(|running| running.volumes.values())
    {
        converted
            .mount_kinds
            .insert(directory_key(volume), DIRECTORY.into());
    }
    for process in processes {
        record_host_mounts(&mut converted, process);
    }
    converted
}

/// vagga 0.11 deployed a host path as a path of the sandbox if the setting `external-volumes` had it. It left out any
/// other one, so the files went to the image's `VOLUME` at that point, or into the volume around it.
fn record_host_mounts(deployed: &mut DeployedApplication, process: &PlannedReleaseProcess) {
    let Some(running) = deployed.processes.get_mut(&process.original_name) else {
        return;
    };
    let declared = process.declared().into_iter();
    for mount in declared.flat_map(|declared| declared.mounts.iter().flatten()) {
        let point = mount.target.display().to_string();
        let Some(source) = mount
            .host_path()
            .filter(|_| !running.volumes.contains_key(&point))
        else {
            continue;
        };
        if process.info.volumes.contains_key(&mount.target) {
            let name = BindSource::Host(source).volume_name();
            deployed.mount_kinds.insert(name, SANDBOX_PATH.into());
        } else if !mount.is_read_only
            && let Some(path) = path_in_enclosing_volume(running, &mount.target)
        {
            running.volumes.insert(point, path);
        }
    }
}

/// Returns `config` with keyed fingerprints. Versions up to 0.16 wrote a plain hash into each encrypted value, with
/// which a reader of the deploy file can test guesses.
pub(crate) fn without_plain_hashes(
    config: &ApplicationDeployConfig,
    fingerprints: &SecretFingerprints,
) -> ApplicationDeployConfig {
    let mut replaced = config.clone();
    let maps = [&mut replaced.secrets, &mut replaced.secret_files].into_iter();
    let entries = maps.chain(replaced.env_files.values_mut());
    let parts = replaced
        .env_file_texts
        .values_mut()
        .flat_map(|text| &mut text.parts);
    for value in entries.flat_map(|entries| entries.values_mut()).chain(parts) {
        *value = fingerprints.protect(value);
    }
    for (path, text) in &mut replaced.env_file_texts {
        let old = config.env_files.get(path).map(env_files::digest);
        let new = replaced.env_files.get(path).map(env_files::digest);
        // A digest of plain hashes confirms guesses too. An empty one still shows that the two forms differ.
        if old != new {
            text.digest = new
                .filter(|_| old.as_ref() == Some(&text.digest))
                .unwrap_or_default();
        }
    }
    replaced
}

/// Returns the variables of `development` that `stored` lacks, as comments for the text of an environment file.
/// vagga 0.15 stored no text, and only the variables that the Compose files use.
pub(crate) fn unstored_variables(stored: &ValuesByName, development: &ValuesByName) -> String {
    let mut text = String::new();
    for (name, value) in development.iter().filter(|(name, _)| !stored.contains_key(*name)) {
        let lines = env_text::assignment(name, value);
        text.extend(lines.lines().map(|line| format!("# {line}\n")));
    }
    text
}
