//! Finds the changes that do not take effect, because a volume keeps the state of its first start.
//!
//! The user may already have applied the remedy, which no check can observe. The user therefore confirms it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use common::application::process::ReleaseProcess;
use common::secrets::SecretFingerprints;
use common::text::decode_lossy;

use super::problems::DeploymentProblems;
use super::process::PlannedReleaseProcess;
use super::production::DeploymentContext;
use super::values::ciphertext;
use super::values::production_values::has_secret;
use crate::known_programs::data_stores;
use crate::lithos::release_mounts::{ReleaseMount, VolumeSeed, enclosing_mount};
use common::secrets::credential_names::{is_credential, is_initial_password};

/// Compares the image's files below each named volume with those that have seeded it, and records the latter.
pub fn check_image_files(
    service: &mut PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let Some(image) = context.images.get(&service.info.container) else {
        return;
    };
    if is_database(service) {
        return;
    }
    let name = &service.name;
    let running = context
        .deployed
        .processes
        .get(name)
        .and_then(|running| running.traits.as_ref());
    for (point, mount) in &service.mounts {
        let ReleaseMount::Volume(volume) = mount else {
            continue;
        };
        // A volume that only the deploy file declares also has the name of an anonymous one.
        let is_anonymous = service.volume_owner().owns(&volume.path)
            && (service.info.volumes.contains_key(point) || image.startup.volumes.contains(point));
        if !matches!(volume.seed, Some(VolumeSeed::Image)) || is_anonymous {
            continue;
        }
        let Some(digest) = image.files.content_digest(point) else {
            continue;
        };
        let volume = &volume.path;
        let first = running
            .and_then(|traits| traits.seed_digests.get(volume))
            .unwrap_or(&digest);
        service.record.seed_digests.insert(volume.clone(), first.clone());
        if *first == digest {
            continue;
        }
        let point = point.display();
        problems.ask_to_accept(
            context.file,
            [format!("changed-image-files:{volume}")],
            format!(
                "{name}: the image's files in {point} have changed, but the volume {volume} keeps those of its first \
                 start."
            ),
            format!(
                "To update them with each release, move them to another directory DIR of the image, and add \
                 `{name} cp -a DIR/. {point}` to `jobs` in {}.",
                context.file.name
            ),
        );
    }
}

/// Compares the passwords of a database with those of the running release, and records the unencrypted ones.
pub fn check_passwords(
    service: &mut PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    if !is_database(service) {
        return;
    }
    let variables = service.release.variables().chain(&service.info.environ);
    let names = variables.map(|(variable, _)| variable.clone());
    let passwords = BTreeSet::from_iter(names.filter(|variable| {
        is_credential(variable.trim_end_matches("_FILE"), "") && is_initial_password(variable)
    }));
    for variable in &passwords {
        if let Some(password) = embedded_password(service, context, variable) {
            // A login to the web UI can read the digest but not the password, so a plain hash would confirm its guesses.
            let digest = context
                .file
                .fingerprints
                .protect(&ciphertext::placeholder(&password));
            service.record.password_digests.insert(variable.clone(), digest);
        }
    }
    let name = &service.name;
    let Some(running) = context.deployed.processes.get(name) else {
        return;
    };
    let mut volumes = service.record.volumes.values();
    if !volumes.any(|volume| running.written_volumes().any(|old| *old == volume.value.name)) {
        return;
    }
    let fingerprints = &context.file.fingerprints;
    for variable in &passwords {
        let old_digest = running
            .traits
            .as_ref()
            .and_then(|traits| traits.password_digests.get(variable));
        let new_digest = service.record.password_digests.get(variable);
        let [old, new] = [(running, old_digest), (&service.release, new_digest)].map(|(release, digest)| {
            let recorded = digest.map(|digest| fingerprints.of_encrypted(digest));
            recorded.or_else(|| password_fingerprint(fingerprints, service, release, variable))
        });
        // A release of an earlier version has no digests. Only a secret suggests that it had another password.
        if old == new || old.is_none() && new_digest.is_some() && running.secret_variables.is_empty() {
            continue;
        }
        let change = if old.is_some() && new.is_some() {
            "has changed"
        } else {
            "may have changed"
        };
        problems.ask_to_confirm(
            context.file,
            format!("new-password:{name}"),
            format!(
                "{name}: {variable} {change}, but a database keeps the password of its first start, and refuses \
                 clients with another one."
            ),
            format!(
                "Set the new password in the database too, for example with `ALTER USER` through \
                 `vagga exec --on {} {name}`. `{}` prints a secret.",
                context.file.application,
                context.file.secret_command("NAME --show")
            ),
        );
    }
}

fn is_database(service: &PlannedReleaseProcess) -> bool {
    let mut points = service.record.volumes.keys();
    service.is_known_database() || points.any(|point| data_stores::is_data_dir(point))
}

/// Returns the password that `variable` has in the container file, or the contents of the tracked file that it names.
fn embedded_password(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    variable: &str,
) -> Option<String> {
    let value = service.info.environ.get(variable)?;
    if !variable.ends_with("_FILE") {
        return (!has_secret(value)).then(|| value.clone());
    }
    let (point, mount) = enclosing_mount(&service.mounts, value.as_ref())?;
    let path = PathBuf::from_iter(
        mount
            .code_source()?
            .iter()
            .chain(Path::new(value).strip_prefix(point).ok()?),
    );
    // The images of databases drop the final newline.
    Some(
        decode_lossy(&context.checkout.read(&path).ok()?)
            .trim_end_matches('\n')
            .into(),
    )
}

/// Returns the fingerprint of `variable` in `release`, or of the secret file that it names. The result is `None` for a value
/// in the container file, which nodes do not report.
fn password_fingerprint(
    fingerprints: &SecretFingerprints,
    service: &PlannedReleaseProcess,
    release: &ReleaseProcess,
    variable: &str,
) -> Option<String> {
    let path = service.info.environ.get(variable);
    let encrypted = match path.and_then(|path| service.mounts.get(Path::new(path))) {
        Some(ReleaseMount::SecretFile { id, .. }) => release.secret_variables.get(id),
        _ => release.secrets.get(variable),
    };
    match encrypted {
        Some(encrypted) => Some(fingerprints.of_encrypted(encrypted)),
        None => release
            .environ
            .get(variable)
            .map(|value| fingerprints.of_plaintext(value)),
    }
}
