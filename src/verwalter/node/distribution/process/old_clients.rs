//! Keeps the clients before 0.14 working with the releases of newer ones.
//!
//! An old client rejects the fields of a process that it does not know, and it rolls back or restarts by signing a
//! copy of a release. The node therefore hides these fields, and restores them in the copy. If the application needs a
//! setting that such a client would drop, the node tells it to upgrade.

use cluster::http::HttpRequest;
use common::application::job_schedule;
use common::application::process::{
    ReleaseProcess, ReleaseProcesses, PROCESSES_VARIABLE, ROLLBACK_ON_ERRORS_VARIABLE,
};
use serde_json::{json, Value};
use verwalter_model::application::variable_sets::{self, VARIABLE_SETS_KEY};
use verwalter_model::distribution::accept::AuthorizedSigner;
use verwalter_model::distribution::auth::CLIENT_VERSION_HEADER;
use verwalter_model::distribution::manifest::{ReleaseManifest, SignedReleaseManifest};
use verwalter_model::distribution::release_rules::{
    are_older_rules, mount_kinds, repeatable_variables, repeated_version, rules, CANCEL_JOB_VARIABLE,
    CANCEL_VARIABLE, DOWNGRADE_VARIABLE,
};

use super::routes::DistributionApiRejection;
use super::{release_requests, running_release, ImageDistributionProcess};

/// The fields of a process that 0.11 reads.
const FIELDS_OF_0_11: [&str; 14] = [
    "kind",
    "image",
    "base_image",
    "instances",
    "port",
    "is_web",
    "has_volume",
    "once",
    "after",
    "schedule",
    "memory",
    "environ",
    "secrets",
    "restart",
];
/// The additional fields that 0.13 reads.
const FIELDS_OF_0_13: [&str; 9] = [
    "has_private_config",
    "volumes",
    "checks",
    "stops_first",
    "is_replicated",
    "time_zone",
    "timeout_secs",
    "secret_variables",
    VARIABLE_SETS_KEY,
];

pub fn is_old(request: &HttpRequest) -> bool {
    request.headers.get(CLIENT_VERSION_HEADER).is_none()
}

/// Refuses a client before 0.16, which would deploy to a copy without filling it.
pub fn require_copy_support(
    request: &HttpRequest,
    application: &str,
) -> Result<(), DistributionApiRejection> {
    match request.headers.get(CLIENT_VERSION_HEADER) {
        Some(version) if !are_older_rules(version, "0.16") => Ok(()),
        _ => Err((
            409,
            format!(
                "{application} is a copy; upgrade vagga and verwalter on this computer to 0.16.0 or later"
            ),
        )),
    }
}

/// Returns a setting of the deploy file that `release` uses and 0.13 lacks.
fn setting_since_0_14(release: &SignedReleaseManifest) -> Option<String> {
    let manifest = &release.manifest;
    if are_older_rules("0.12", rules(manifest)) {
        return Some(format!("the rules of {}", rules(manifest)));
    }
    let mut processes = release.processes()?.values();
    let settings = [
        (
            "rollback-on-errors",
            manifest.variables.contains_key(ROLLBACK_ON_ERRORS_VARIABLE),
        ),
        ("setup", processes.clone().any(|process| process.is_setup)),
        (
            "restart-unhealthy",
            processes.any(|process| process.on_unhealthy.is_some()),
        ),
    ];
    let (name, _) = settings.into_iter().find(|(_, is_used)| *is_used)?;
    Some(format!("the setting `{name}`"))
}

/// Refuses an old client if a running release of `application` has a setting that the client lacks.
pub fn check_settings(
    process: &ImageDistributionProcess,
    application: &str,
) -> Result<(), DistributionApiRejection> {
    let active = running_release::active_releases(process, application).unwrap_or_default();
    match active.into_iter().find_map(setting_since_0_14) {
        None => Ok(()),
        Some(setting) => Err((
            409,
            format!("{application} uses {setting}; upgrade vagga and verwalter on this computer to 0.14.0 or later"),
        )),
    }
}

/// Refuses a release that turns a mount into a volume. An old client cannot see that the mount was not one before.
pub fn check_mounts(
    process: &ImageDistributionProcess,
    release: &SignedReleaseManifest,
) -> Result<(), DistributionApiRejection> {
    let application = &release.manifest.application;
    let active = running_release::active_releases(process, application).unwrap_or_default();
    let Some(running) = active
        .last()
        .filter(|_| repeated_version(&release.manifest).is_none())
    else {
        return Ok(());
    };
    let kinds = mount_kinds(&running.manifest);
    for (name, process) in release.processes().into_iter().flatten() {
        if let Some((point, kind)) = process
            .volumes
            .iter()
            .find_map(|(point, volume)| Some((point, kinds.get(volume)?)))
        {
            return Err((409, format!(
                "nothing was deployed, because the mount at {point} of {name} would change from `{kind}` to `data`; set \
                 it to `{kind}` under `mounts` in the deploy file, or upgrade vagga and verwalter on this computer to \
                 0.14.0 or later"
            )));
        }
    }
    Ok(())
}

/// Removes the fields that 0.13 does not read from serialized processes.
pub fn hide_new_fields(processes: &mut Value) {
    retain_fields(processes, |field| {
        FIELDS_OF_0_11.contains(&field) || FIELDS_OF_0_13.contains(&field)
    });
}

fn retain_fields(processes: &mut Value, is_known: impl Fn(&str) -> bool) {
    let processes = processes
        .as_object_mut()
        .into_iter()
        .flat_map(|all| all.values_mut());
    for fields in processes.filter_map(Value::as_object_mut) {
        fields.retain(|field, _| is_known(field));
    }
}

/// Returns the processes of `manifest` if it has the rules of 0.11 and no later setting of the deploy file.
fn processes_for_0_11(manifest: &ReleaseManifest) -> Option<ReleaseProcesses> {
    let is_supported = |process: &ReleaseProcess| {
        !process.is_replicated
            && process.time_zone.is_none()
            && process.timeout_secs.is_none()
            && process.secret_variables.is_empty()
            && !process.schedule.as_deref().is_some_and(job_schedule::is_cron)
    };
    let is_packed = rules(manifest) == "0.11" && manifest.variables.contains_key(VARIABLE_SETS_KEY);
    let processes = is_packed.then(|| variable_sets::unpack(&manifest.variables).ok())??;
    processes.values().all(is_supported).then_some(processes)
}

/// Returns `manifest` as an old client can read it. The requests of 0.11 and 0.13 look alike, so a release that 0.11
/// could have deployed has that version's format for both.
pub fn view(manifest: &ReleaseManifest) -> ReleaseManifest {
    let mut view = manifest.clone();
    if let Some(processes) = processes_for_0_11(manifest) {
        let mut processes = json!(processes);
        retain_fields(&mut processes, |field| FIELDS_OF_0_11.contains(&field));
        view.variables.remove(VARIABLE_SETS_KEY);
        view.variables.insert(PROCESSES_VARIABLE.into(), processes);
    } else if let Some(processes) = view
        .variables
        .get_mut(PROCESSES_VARIABLE)
        .filter(|_| manifest.format > 1)
    {
        hide_new_fields(processes);
    }
    view
}

/// Returns `copy` with the hidden fields of `original`, or `None` unless it is a copy of a [`view`] that hid any.
fn restore(copy: &ReleaseManifest, original: &ReleaseManifest) -> Option<ReleaseManifest> {
    let (complete, sent) = (repeatable_variables(original), repeatable_variables(copy));
    if copy.images != original.images || sent == complete || sent != repeatable_variables(&view(original)) {
        return None;
    }
    let mut restored = copy.clone();
    restored.variables.extend(complete);
    for (name, fields) in copy.variables.get(PROCESSES_VARIABLE)?.as_object()? {
        if let Some(token) = fields.get("restart") {
            restored.variables[PROCESSES_VARIABLE][name]["restart"] = token.clone();
        }
    }
    // 0.11 does not know these requests, and has copied them from the original.
    if copy.detached_volumes.is_none() {
        for name in [CANCEL_VARIABLE, CANCEL_JOB_VARIABLE, DOWNGRADE_VARIABLE] {
            restored.variables.remove(name);
        }
    }
    Some(restored)
}

/// Stores the complete release for an old client's copy of a [`view`]. Returns `false` if `copy` is anything else.
pub fn store_copy(
    process: &mut ImageDistributionProcess,
    signer: &AuthorizedSigner,
    copy: &SignedReleaseManifest,
) -> Result<bool, DistributionApiRejection> {
    let (manifest, releases) = (&copy.manifest, &process.store.releases);
    let original = repeated_version(manifest)
        .and_then(|version| releases.get(&format!("{}/{version}", manifest.application)));
    let Some(restored) = original.and_then(|original| restore(manifest, &original.manifest)) else {
        return Ok(false);
    };
    let release = release_requests::sign(restored, &signer.name)?;
    match releases.get(&release.name()) {
        Some(stored) => Ok(stored.has_same_content(&release)),
        None => release_requests::store(process, &release, signer.is_owner()).map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use common::application::process::RULES_VARIABLE;
    use verwalter_model::distribution::release_rules::{decode_processes, has_0_11_format, RESTART_VARIABLE};
    use verwalter_model::testing::{application_manifest, keys, WEB_IMAGE};

    use super::*;

    /// Returns a release as this version deploys it, with `extra` among the fields of the service `web`.
    fn deployed(rules: &str, extra: Value) -> ReleaseManifest {
        let mut web = json!({
            "image": WEB_IMAGE, "has_private_config": true, "has_volume": true, "volumes": {"/data": "files"},
            "checks": {"readiness": "1"}, "starts_first": true, "environ": {"A": "b"}, "secrets": {"C": "v2:d"},
        });
        web.as_object_mut()
            .unwrap()
            .extend(extra.as_object().cloned().unwrap());
        let mut manifest = application_manifest("v1", json!({ "web": web }));
        let packed = variable_sets::pack(decode_processes(&manifest).unwrap().unwrap());
        manifest.variables.extend(packed);
        manifest.variables.insert(RULES_VARIABLE.into(), rules.into());
        manifest
    }

    /// Restarts `web` as the clients 0.11 to 0.13 do.
    fn restarted(mut copy: ReleaseManifest) -> ReleaseManifest {
        copy.variables[PROCESSES_VARIABLE]["web"]["restart"] = "v2".into();
        copy.variables.insert(RESTART_VARIABLE.into(), "v1".into());
        copy
    }

    #[test]
    fn each_client_sees_only_its_fields() {
        let for_0_11 = view(&deployed("0.11", json!({})));
        assert_eq!(
            for_0_11.variables[PROCESSES_VARIABLE]["web"],
            json!({
                "kind": "service", "image": WEB_IMAGE, "instances": 0, "has_volume": true,
                "environ": {"A": "b"}, "secrets": {"C": "v2:d"},
            })
        );
        assert!(has_0_11_format(&decode_processes(&for_0_11).unwrap().unwrap()));
        for manifest in [
            deployed("0.12", json!({})),
            deployed("0.11", json!({"timeout_secs": 5})),
        ] {
            let mut expected = manifest.clone();
            expected.variables[PROCESSES_VARIABLE]["web"]
                .as_object_mut()
                .unwrap()
                .remove("starts_first");
            assert_eq!(view(&manifest), expected);
        }
    }

    #[test]
    fn a_copy_gets_the_hidden_fields_back_unless_it_was_edited() {
        for rules in ["0.11", "0.12"] {
            let original = deployed(rules, json!({}));
            let mut copy = restarted(view(&original));
            assert_eq!(restore(&copy, &original), Some(restarted(original.clone())));
            copy.variables[PROCESSES_VARIABLE]["web"]["instances"] = 7.into();
            assert_eq!(restore(&copy, &original), None);
        }
    }

    #[test]
    fn a_copy_by_0_11_does_not_repeat_the_request_of_its_original() {
        let mut original = deployed("0.11", json!({}));
        original.variables.insert(CANCEL_VARIABLE.into(), true.into());
        let restored = restore(&restarted(view(&original)), &original).unwrap();
        assert!(!restored.variables.contains_key(CANCEL_VARIABLE));
    }

    #[test]
    fn only_a_new_setting_needs_a_new_client() {
        let setting =
            |manifest| setting_since_0_14(&SignedReleaseManifest::new(manifest, &keys()[0]).unwrap());
        assert_eq!(setting(deployed("0.12", json!({}))), None);
        for (rules, extra, expected) in [
            ("0.14", json!({}), "the rules of 0.14"),
            ("0.12", json!({"is_setup": true}), "the setting `setup`"),
            (
                "0.11",
                json!({"on_unhealthy": "report"}),
                "the setting `restart-unhealthy`",
            ),
        ] {
            assert_eq!(setting(deployed(rules, extra)).as_deref(), Some(expected));
        }
    }
}
