//! Applies the [`SecretsRule`] to a rollback, and stores the release that a restore starts with other secrets.

use cluster::ClockReading;
use cluster::http::{HttpRequest, HttpResponse};
use verwalter_model::application::data::{DataOperation, DataOperationKind, short_commit};
use verwalter_model::distribution::manifest::{ReleaseManifest, generate_version_name};
use verwalter_model::distribution::messages::ApplicationReleaseHistory;
use verwalter_model::distribution::release::{Release, ReleaseKind, repeatable_variables};
use verwalter_model::distribution::release_rules::decode_processes;
use verwalter_model::distribution::rollback_secrets::{SecretDifferences, join};
use verwalter_model::distribution::version;

use super::routes::{DistributionApiResult, parse_body};
use super::{ImageDistributionProcess, deploy_api, release_requests};
use crate::release_secrets::SecretsRule;

/// Returns `None` if no release is running.
fn rule<'a>(
    process: &ImageDistributionProcess,
    history: &'a ApplicationReleaseHistory,
    restores_secrets: bool,
) -> Option<SecretsRule<'a>> {
    let current = history.find(&history.rollout.as_ref()?.to)?;
    let sandbox = process.store.sandbox(&process.rules, &current.application);
    Some(SecretsRule {
        releases: &history.releases,
        current,
        // The release is refused later if its sandbox is invalid.
        image_dir: sandbox.map(|sandbox| sandbox.image_dir).unwrap_or_default(),
        restores_secrets,
    })
}

/// Gives `rollback`, which is a copy of an earlier release, the current secrets if `keeps_secrets` is set.
pub fn for_rollback(
    process: &ImageDistributionProcess,
    history: &ApplicationReleaseHistory,
    rollback: &mut ReleaseManifest,
    keeps_secrets: bool,
) -> Result<SecretDifferences, String> {
    let Some(rule) = rule(process, history, !keeps_secrets) else {
        return Ok(SecretDifferences::default());
    };
    let differences = rule.apply(rollback, None)?;
    let commit = rollback.origin().commit;
    let commit = commit.as_deref();
    if !differences.built_passwords.is_empty() {
        return Err(format!(
            "nothing was changed, because an image of {} has an earlier value of {}, which the database no longer accepts; \
             deploy {} again with today's deploy file and --accept revert",
            rollback.version,
            join(&differences.built_passwords),
            commit.map_or("its code".into(), short_commit),
        ));
    }
    if !differences.built.is_empty() {
        return Err(differences.refusal(&rollback.version, commit));
    }
    let settings = |release: &ReleaseManifest| {
        let mut processes = decode_processes(release).ok().flatten()?;
        for process in processes.values_mut() {
            process.restart = None;
            process.recreation = None;
            process.built_secrets.clear();
        }
        Some(processes)
    };
    if keeps_secrets && !differences.replaced.is_empty() && settings(rollback) == settings(rule.current) {
        return Err(format!(
            "nothing was changed, because that release differs from the current one only in the secret {}; to return to \
             the earlier value, run `vagga rollback` with --restore-secrets",
            join(&differences.replaced)
        ));
    }
    Ok(differences)
}

/// Takes a [`DataOperation`]. Responds with its [`SecretDifferences`], and with the version of the substitute, if any.
pub fn handle_restore(
    process: &mut ImageDistributionProcess,
    application: &str,
    request: &HttpRequest,
    now: ClockReading,
) -> DistributionApiResult {
    let operation: DataOperation = parse_body(request)?;
    let data = &operation.restore;
    let history = deploy_api::release_history(process, application);
    let respond = |differences, version: Option<String>| Ok(HttpResponse::json(&(differences, version)));
    let Some(rule) = rule(process, &history, data.choice.restores_secrets) else {
        return respond(SecretDifferences::default(), None);
    };
    // The leader refuses a restore whose release is gone.
    let wanted = history.find(&data.release.version);
    let original = wanted
        .filter(|_| data.choice.with_release)
        .unwrap_or(rule.current);
    let mut manifest = original.clone();
    let differences = rule
        .apply(&mut manifest, Some(data))
        .map_err(|reason| (409, reason))?;
    let is_refused = !differences.built.is_empty() && operation.kind != DataOperationKind::Recovery;
    if is_refused || manifest.variables == original.variables {
        return respond(differences, None);
    }
    require_upgraded_nodes(process)?;
    let request = Release {
        awaits_data: true,
        ..ReleaseKind::Rollback(original.version.clone()).into()
    };
    manifest.variables = repeatable_variables(&manifest.variables);
    manifest.variables.extend(request.encode());
    manifest.signed_at_secs = history.next_signing_time(now.wall.as_secs());
    manifest.version = generate_version_name(manifest.signed_at_secs);
    manifest.based_on = None;
    let version = manifest.version.clone();
    let release = release_requests::sign(manifest, "restore")?;
    process
        .store
        .releases
        .add(release)
        .map_err(|reason| (507, reason))?;
    process.needs_reconcile = true;
    respond(differences, Some(version))
}

/// An older leader would start the substitute at once, on the wrong data.
fn require_upgraded_nodes(process: &ImageDistributionProcess) -> DistributionApiResult<()> {
    let mut nodes = process
        .exchange
        .announcements()
        .filter(|node| !node.node.is_empty());
    match nodes.find(|node| !version::protects_replaced_secrets(&node.verwalter_version)) {
        Some(node) => Err((
            409,
            format!(
                "cannot keep the current secrets until {} is upgraded; run `verwalter setup`, or pass --restore-secrets",
                node.node
            ),
        )),
        None => Ok(()),
    }
}
