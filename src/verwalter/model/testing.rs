//! Sample keys, manifests and deployment rules for the tests of verwalter's crates.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use common::application::process::PROCESSES_VARIABLE;
use common::secrets::samples::{OTHER_PRIVATE_KEY, PRIVATE_KEY, PUBLIC_KEY};
use common::secrets::{Ed25519PrivateKey, openssh};
use serde_json::{Value, json};

use crate::distribution::accept::{ACCEPT_FILE, DeployAcceptanceRules};
use crate::distribution::ipc::ImageDistributionSettings;
use crate::distribution::manifest::{ReleaseManifest, ReleaseManifestImageRef, image_name};

pub fn keys() -> Vec<Ed25519PrivateKey> {
    openssh::parse_private_keys(&[PRIVATE_KEY, OTHER_PRIVATE_KEY].concat()).unwrap()
}

pub fn sample_manifest(version: &str) -> ReleaseManifest {
    let id = "3f9a12c4d5e6".repeat(6)[..64].to_string();
    ReleaseManifest {
        copy_of: None,
        format: 1,
        application: "shop".into(),
        version: version.into(),
        images: vec![ReleaseManifestImageRef {
            name: image_name("shop", &id),
            id,
            signature: None,
        }],
        architectures: BTreeMap::new(),
        variables: json!({"image": "shop.3f9a12c4d5e6", "n": [1, {"a": "b c"}]})
            .as_object()
            .cloned()
            .unwrap(),
        directories: Vec::new(),
        based_on: None,
        revisions: None,
        ids: None,
        key: "SHA256:x".into(),
        signed_at_secs: 100,
        supersedes: true,
        detached_volumes: None,
        added_keys: Default::default(),
    }
}

pub const WEB_IMAGE: &str = "shop.3f9a12c4d5e6";

/// Returns a release with two images, the service `db` and `processes`.
pub fn application_manifest(version: &str, mut processes: Value) -> ReleaseManifest {
    let (mut manifest, id) = (sample_manifest(version), "d".repeat(64));
    let name = image_name("shop", &id);
    processes["db"] = json!({"image": name, "instances": 1});
    manifest.format = 2;
    manifest.images.push(ReleaseManifestImageRef {
        name,
        id,
        signature: None,
    });
    manifest.variables.insert(PROCESSES_VARIABLE.into(), processes);
    manifest
}

pub fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
}

pub fn settings(dir: &Path) -> ImageDistributionSettings {
    ImageDistributionSettings {
        config: dir.into(),
        storage: "/var/lib/verwalter".into(),
        schedule: dir.join("schedule.json"),
        address: ([127, 0, 0, 1], 8380).into(),
        binds_localhost: false,
        hostname: "alpha".into(),
        zone: String::new(),
        cluster: String::new(),
        key: None,
        lithos_metrics: dir.join("metrics"),
        cantal: ([127, 0, 0, 1], 0).into(),
    }
}

/// Writes an `accept.yaml` into `dir` and loads it. The file lists the first sample key as the owner key,
/// followed by `extra_yaml`.
pub fn load_rules(dir: &Path, extra_yaml: &str) -> Result<Option<DeployAcceptanceRules>, String> {
    write(
        &dir.join(ACCEPT_FILE),
        &format!("owners: [\"{}\"]\n{extra_yaml}", PUBLIC_KEY.trim()),
    );
    DeployAcceptanceRules::read(&settings(dir))
}
