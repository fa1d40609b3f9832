//! Selects the files and releases that the cluster's backup has. Files keep their paths in the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster::monitoring;
use common::config::keys::HasConfigSchema;
use common::image::layout::block_digest;
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use verwalter_model::application::data::DataRelease;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::application::variable_sets;
use verwalter_model::distribution::accept::DeployAcceptanceConfig;
use verwalter_model::distribution::image_history::keep_records;
use verwalter_model::distribution::manifest::{ReleaseManifest, SignedReleaseManifest};
use verwalter_model::distribution::release_rules::decode_processes;
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::schedule::rollout::RoleRolloutProgress;
use verwalter_model::secrets_key::PRIVATE_KEY_FILE;

use crate::backups::settings::{PASSWORD_FILE, SETTINGS_FILE};
use crate::host::daemon_dirs::ACCEPT_FILE;
use crate::host::files::read_optional;
use crate::proxy::caddy::OPTIONS_DIR as CADDY_OPTIONS_DIR;
use crate::proxy::console_site::DOMAIN_FILE;
use crate::proxy::listener::BEHIND_PROXY_FILE;

pub(super) const CONTENTS_FILE: &str = "/var/lib/verwalter/cluster-backup/contents.json";
pub(super) const CONTENTS_FORMAT: u32 = 1;
const REQUIRED_FILES: [&str; 3] = [PRIVATE_KEY_FILE, PASSWORD_FILE, ACCEPT_FILE];
const OPTIONAL_FILES: [&str; 4] = [
    DOMAIN_FILE,
    BEHIND_PROXY_FILE,
    CADDY_OPTIONS_DIR,
    "/etc/caddy/sites.d",
];

/// The content of [`CONTENTS_FILE`].
#[derive(Serialize, Deserialize)]
pub struct ClusterBackupContents {
    pub format: u32,
    pub architecture: String,
    /// The location of each subdirectory of the cluster directory.
    pub configuration: BTreeMap<String, PathBuf>,
    pub index_dir: PathBuf,
    pub releases: BTreeMap<String, SavedRelease>,
}

/// The owner signs the manifest again in a rebuild, because its deploy key may have expired.
#[derive(Serialize, Deserialize)]
pub struct SavedRelease {
    pub manifest: ReleaseManifest,
    pub image_dir: PathBuf,
    /// The earlier release to which the newest off-site backup of the volumes belongs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of_backup: Option<ReleaseManifest>,
    /// The known releases from before the deployment that `manifest` is or repeats. `None` if the order is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predecessors: Option<BTreeSet<String>>,
}

impl SavedRelease {
    /// Returns whether `version` was deployed before the code of `manifest`. An empty name precedes all releases.
    pub fn follows(&self, version: &str) -> bool {
        match &self.predecessors {
            Some(predecessors) => version.is_empty() || predecessors.contains(version),
            // Generated version names begin with their time.
            None => {
                version
                    < self
                        .manifest
                        .release()
                        .kind
                        .repeated_version()
                        .unwrap_or(&self.manifest.version)
            }
        }
    }

    pub fn manifests(&self) -> impl Iterator<Item = &ReleaseManifest> {
        std::iter::once(&self.manifest).chain(&self.of_backup)
    }
}

#[derive(Serialize)]
struct RunningVersions {
    release: String,
    kept_services: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    of_backup: Option<DataRelease>,
}

fn running_versions(schedule: &Map<String, Value>) -> BTreeMap<String, RunningVersions> {
    let versions = |(name, status): (String, ApplicationStatus)| {
        let release = RoleRolloutProgress::for_role(schedule, &name).ok()??.from;
        let kept_services = status.kept_services;
        let of_backup = status.data.and_then(|data| data.off_site_release);
        let of_backup = of_backup.filter(|earlier| !earlier.version.is_empty() && earlier.version != release);
        (!release.is_empty()).then_some((
            name,
            RunningVersions {
                release,
                kept_services,
                of_backup,
            },
        ))
    };
    ApplicationStatus::all(schedule)
        .into_iter()
        .filter_map(versions)
        .collect()
}

/// Selects the releases that were signed before `deployment`. `signing_time` returns `None` for a release whose
/// manifest has left the history, which is older than all others.
fn predecessors<'a>(
    known: impl Iterator<Item = &'a String>,
    deployment: &str,
    signing_time: impl Fn(&str) -> Option<u64>,
) -> BTreeSet<String> {
    let deployed_at = signing_time(deployment);
    let earlier = known.filter(|version| *version != deployment && signing_time(version) <= deployed_at);
    earlier.cloned().collect()
}

/// Lists cantal's directory, whose own metadata does not change when a file is edited in place.
fn monitoring_files() -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(monitoring::CONFIG_DIR)
        .into_iter()
        .flatten()
        .flatten();
    let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    visible.map(|entry| entry.path()).collect()
}

/// Returns a digest that changes with the running releases, the configuration and the storage. It reads no file.
pub(super) fn fingerprint(schedule: &Map<String, Value>, storage: &Path) -> String {
    let paths = REQUIRED_FILES
        .iter()
        .chain(&OPTIONAL_FILES)
        .chain([&SETTINGS_FILE])
        .map(PathBuf::from)
        .chain(monitoring_files());
    let files = paths.chain([storage.join("carry/installed.json")]).map(|path| {
        path.metadata()
            .ok()
            .map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
    });
    block_digest(
        json!([running_versions(schedule), Vec::from_iter(files)])
            .to_string()
            .as_bytes(),
    )
    .to_hex()
}

impl ClusterBackupContents {
    pub(super) fn of_this_node(
        schedule: &Map<String, Value>,
        storage: &Path,
    ) -> Result<ClusterBackupContents, String> {
        let accept: DeployAcceptanceConfig =
            common::config::load(Path::new(ACCEPT_FILE), &DeployAcceptanceConfig::KIND)
                .map_err(|problems| problems.first_line())?;
        let mut releases = BTreeMap::new();
        let statuses = ApplicationStatus::all(schedule);
        for (name, versions) in running_versions(schedule) {
            let read = |version: &str| {
                let text = read_optional(&storage.join(format!("carry/versions/{name}/{version}")))?;
                let text = text.ok_or_else(|| format!("this node has not received {name} {version}"))?;
                SignedReleaseManifest::parse(&text).map(|release| release.manifest)
            };
            let combine = |release: &String, services: &BTreeMap<String, String>| {
                let mut manifest = read(release)?;
                for (service, version) in services.iter().filter(|(_, version)| *version != release) {
                    keep_service(&mut manifest, service, &read(version)?)?;
                }
                Ok::<_, String>(manifest)
            };
            let manifest = combine(&versions.release, &versions.kept_services)?;
            // restic would save a symlink instead of the directory.
            let image_dir = SandboxImageSettings::read(&name)?.image_dir;
            let image_dir = image_dir.canonicalize().unwrap_or(image_dir);
            // A node that is short of space removes the images of earlier releases.
            let has_image =
                |name: &String| image_dir.join(name).exists() && index_dir(storage).join(name).exists();
            let results = statuses
                .get(&name)
                .into_iter()
                .flat_map(|status| status.results.keys());
            let known = results.chain(versions.of_backup.iter().map(|release| &release.version));
            let kind = manifest.release().kind;
            let deployment = kind.repeated_version().unwrap_or(&manifest.version);
            let predecessors = predecessors(known, deployment, |version| {
                Some(read(version).ok()?.signed_at_secs)
            });
            let of_backup = versions
                .of_backup
                .filter(|earlier| predecessors.contains(&earlier.version))
                .and_then(|earlier| combine(&earlier.version, &earlier.data_stores).ok())
                .filter(|earlier| earlier.images.iter().all(|image| has_image(&image.name)));
            releases.insert(
                name,
                SavedRelease {
                    manifest,
                    image_dir,
                    of_backup,
                    predecessors: Some(predecessors),
                },
            );
        }
        let directories = accept.configuration.into_iter();
        Ok(ClusterBackupContents {
            format: CONTENTS_FORMAT,
            architecture: std::env::consts::ARCH.into(),
            configuration: directories
                .filter_map(|(name, path)| Some((name, path.canonicalize().ok()?)))
                .collect(),
            index_dir: index_dir(storage),
            releases,
        })
    }

    /// Fails if a required path is missing, which restic would skip.
    pub(super) fn paths(&self) -> Result<BTreeSet<PathBuf>, String> {
        let mut paths = BTreeSet::from(REQUIRED_FILES.map(PathBuf::from));
        for release in self.releases.values() {
            for image in release.manifests().flat_map(|manifest| &manifest.images) {
                paths.extend([&release.image_dir, &self.index_dir].map(|dir| dir.join(&image.name)));
            }
        }
        if let Some(path) = paths.iter().find(|path| !path.exists() || path.is_symlink()) {
            return Err(format!(
                "{} is missing on this node, or is a symlink",
                path.display()
            ));
        }
        paths.extend(self.configuration.values().cloned());
        paths.extend(
            OPTIONAL_FILES
                .iter()
                .map(PathBuf::from)
                .filter(|path| path.exists()),
        );
        paths.extend(monitoring_files());
        paths.insert(CONTENTS_FILE.into());
        Ok(paths)
    }
}

pub(super) fn index_dir(storage: &Path) -> PathBuf {
    storage.join("carry/index")
}

/// Gives `service` its definition from `newer`. A rollback has kept that image, which may have upgraded the data.
fn keep_service(
    manifest: &mut ReleaseManifest,
    service: &str,
    newer: &ReleaseManifest,
) -> Result<(), String> {
    let mut processes = decode_processes(manifest)?.unwrap_or_default();
    let Some(mut kept) = decode_processes(newer)?.and_then(|mut all| all.remove(service)) else {
        return Ok(());
    };
    kept.after.retain(|name| processes.contains_key(name));
    processes.insert(service.into(), kept);
    let used = BTreeSet::from_iter(
        processes
            .values()
            .flat_map(|process| process.base_image.iter().chain([&process.image])),
    );
    let mut missing = used.clone();
    manifest.images.extend(newer.images.iter().cloned());
    manifest.images.retain(|image| missing.remove(&image.name));
    manifest.architectures.extend(newer.architectures.clone());
    manifest.architectures.retain(|name, _| used.contains(name));
    manifest.variables.extend(
        manifest
            .images
            .first()
            .map(|image| ("image".into(), image.name.clone().into())),
    );
    manifest.variables.remove(variable_sets::VARIABLE_SETS_KEY);
    manifest.variables.extend(variable_sets::pack(processes));
    keep_records(manifest, service, newer);
    Ok(())
}

#[cfg(test)]
mod tests {
    use verwalter_model::testing::application_manifest;

    use super::*;

    #[test]
    fn predecessors_are_selected_by_their_signing_time_and_not_by_their_names() {
        let known = ["forgotten", "v9", "v10", "hotfix"].map(String::from);
        let signing_time = |version: &str| {
            BTreeMap::from([("v9", 1), ("v10", 2), ("hotfix", 3)])
                .get(version)
                .copied()
        };
        assert_eq!(
            Vec::from_iter(predecessors(known.iter(), "v10", signing_time)),
            ["forgotten", "v9"]
        );
    }

    #[test]
    fn a_kept_data_store_is_saved_with_its_newer_image() {
        let mut running = application_manifest("v1", json!({}));
        let old_image = decode_processes(&running).unwrap().unwrap()["db"].image.clone();
        let newer =
            serde_json::from_str(&json!(running).to_string().replace(&old_image, "shop.99999999")).unwrap();
        keep_service(&mut running, "db", &newer).unwrap();
        assert_eq!(
            decode_processes(&running).unwrap().unwrap()["db"].image,
            "shop.99999999"
        );
    }
}
