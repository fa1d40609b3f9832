//! Revokes deploy keys without a deployment, and refuses a configuration that would restore a revoked key.

use std::collections::BTreeMap;
use std::path::Path;

use cluster::http::{HttpRequest, HttpResponse};
use common::secrets::openssh;
use verwalter_model::distribution::accept::{AuthorizedSigner, key_file_fingerprint};
use verwalter_model::distribution::manifest::{CONFIGURATION, SignedReleaseManifest};
use verwalter_model::distribution::revocation::key_name;
use verwalter_model::distribution::revocation::{KeyRevocation, RevocationRequest, RevocationResponse};

use super::deploy_api::{self, RequestedParts};
use super::routes::{DistributionApiResult, parse_body};
use super::{ImageDistributionProcess, configuration, deploy_audit};
use crate::distribution::store::revoked_keys::KEYS_DIR;

/// Revokes keys by name. The client repeats the request until no node accepts them.
pub fn handle_request(
    process: &mut ImageDistributionProcess,
    owner: &AuthorizedSigner,
    source: &str,
    request: &HttpRequest,
) -> DistributionApiResult {
    let RevocationRequest { names } = parse_body(request)?;
    let configurations = process.store.releases.for_application(CONFIGURATION);
    let revision = configurations
        .first()
        .map_or(0, |newest| newest.manifest.signed_at_secs);
    for (fingerprint, name) in accepted_keys(process) {
        if names.contains(&name) && !process.revoked_keys.is_revoked(&fingerprint) {
            let action = format!("revoke key {name}");
            process.revoked_keys.set(
                &fingerprint,
                KeyRevocation {
                    revision,
                    is_revoked: true,
                    name,
                },
            );
            deploy_audit::record(process, owner, source, &action, None);
        }
    }
    // Root may have copied the file of a revoked key to this node.
    process.revoked_keys.enforce();
    process.reload_rules_and_keys();
    let accepting = process.exchange.announcements().filter(|node| {
        node.grants
            .as_ref()
            .is_none_or(|grants| grants.values().any(|name| names.contains(name)))
    });
    let accepting = accepting
        .map(|node| &node.node)
        .chain(process.exchange.pending_peers());
    let unreachable = configuration::unreachable_key_holders(process);
    Ok(HttpResponse::json(&RevocationResponse {
        accepting_nodes: accepting.cloned().collect(),
        unreachable_nodes: unreachable.map(|(node, _)| node.clone()).collect(),
    }))
}

/// Returns the name of each deploy key that a reachable node accepts, by fingerprint.
fn accepted_keys(process: &ImageDistributionProcess) -> BTreeMap<String, String> {
    let grants = process
        .exchange
        .announcements()
        .flat_map(|node| node.grants.iter().flatten());
    let announced = grants.filter_map(|(grant, name)| Some((grant.split_once(' ')?.0.into(), name.clone())));
    let own = process.rules.signers().filter(|signer| !signer.is_owner());
    announced
        .chain(own.map(|signer| (openssh::fingerprint(&signer.key), signer.name.clone())))
        .collect()
}

/// Refuses a configuration with a revoked key that the owner has not named, and ends the revocation of the named
/// ones. Returns the blocks that the check needs first, if any.
pub fn check_configuration(
    process: &mut ImageDistributionProcess,
    release: &SignedReleaseManifest,
) -> DistributionApiResult<RequestedParts> {
    let (manifest, image) = (&release.manifest, release.image());
    let earlier = process.store.releases.for_application(CONFIGURATION);
    let revisions = earlier
        .iter()
        .find_map(|release| release.manifest.revisions.clone())
        .unwrap_or_default();
    let records = process.revoked_keys.records();
    // A removed key may have no revocation record, so that only its name is known.
    let was_name_revoked = |name: &str| {
        revisions.was_removed(&format!("{KEYS_DIR}/{name}.yaml"))
            && records.values().all(|record| record.name != name)
    };
    let is_suspect = |path: &Path| {
        path.parent() == Some(KEYS_DIR.as_ref())
            && key_name(path).is_some_and(|name| !records.is_empty() || was_name_revoked(name))
    };
    let layout = deploy_api::stored_index(&process.store, image)?;
    let files = match process.inspector.read(image, &layout, is_suspect) {
        Ok(files) => files,
        Err(blocks) => return Ok([(image.name.clone(), blocks)].into()),
    };
    let mut restored = Vec::new();
    for (path, content) in &files {
        let Some((name, fingerprint)) = key_name(path).zip(key_file_fingerprint(content)) else {
            continue;
        };
        let is_revoked = process.revoked_keys.is_revoked(&fingerprint)
            || was_name_revoked(name) && process.rules.find_signer(&fingerprint).is_none();
        match (is_revoked, manifest.added_keys.contains(name)) {
            (false, _) => {}
            (true, true) => restored.push((fingerprint, name.into())),
            (true, false) => {
                return Err((
                    409,
                    format!(
                        "nothing was deployed, because {} has a revoked key; update the directory with `git pull`, or \
                     delete that file. To restore the key, use `verwalter keys add` or `deploy --add-key {name}`",
                        path.display()
                    ),
                ));
            }
        }
    }
    for (fingerprint, name) in restored {
        let revision = manifest.signed_at_secs;
        process.revoked_keys.set(
            &fingerprint,
            KeyRevocation {
                revision,
                is_revoked: false,
                name,
            },
        );
    }
    Ok(RequestedParts::new())
}
