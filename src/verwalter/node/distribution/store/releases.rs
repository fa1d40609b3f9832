//! Stores the signed release manifests in `STORAGE/carry/versions/APPLICATION/VERSION`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use sys::fs::replace;
use sys::time::{UnixTime, millis};
use verwalter_model::distribution::accept::MAX_RETAINED_RELEASES;
use verwalter_model::distribution::ipc::RoleImagesAndHealth;
use verwalter_model::distribution::manifest::{SignedReleaseManifest, application_of};

use super::list_directory;

/// The longest time that a manifest is assumed to need to reach a busy node.
const MAX_MANIFEST_DELAY: Duration = Duration::from_secs(30);

/// The signed manifests of all releases known to this node.
#[derive(Debug)]
pub struct ReleaseManifestStore {
    dir: PathBuf,
    /// Manifests, indexed by `APPLICATION/VERSION`.
    by_name: BTreeMap<String, Rc<SignedReleaseManifest>>,
    precedence_by_name: BTreeMap<String, String>,
    /// The release manifests that this node has deleted or rejected and must not fetch again. Each entry is a
    /// release name and the manifest's `precedence_key`, which distinguishes different manifests with the
    /// same name.
    declined: BTreeSet<(String, String)>,
}

impl ReleaseManifestStore {
    /// Loads the manifests in `dir`. Unreadable ones are skipped and later fetched from peers again.
    pub fn open(dir: &Path) -> ReleaseManifestStore {
        let mut versions = ReleaseManifestStore {
            dir: dir.into(),
            by_name: BTreeMap::new(),
            precedence_by_name: BTreeMap::new(),
            declined: BTreeSet::new(),
        };
        for path in list_directory(dir)
            .iter()
            .flat_map(|application| list_directory(application))
        {
            let read = fs::read_to_string(&path).map_err(|e| e.to_string());
            match read.and_then(|text| SignedReleaseManifest::parse(&text)) {
                Ok(release) if dir.join(release.name()) == path => versions.insert(release),
                Ok(_) => log::warn!(
                    "ignoring {}: the release name in the file does not match the file name; the \
                         file is damaged or was renamed, so delete it",
                    path.display()
                ),
                Err(error) => log::warn!(
                    "ignoring the unreadable release manifest {} (delete the file if it is damaged): {error}",
                    path.display()
                ),
            }
        }
        versions
    }

    fn insert(&mut self, release: SignedReleaseManifest) {
        self.precedence_by_name
            .insert(release.name(), release.precedence_key());
        self.by_name.insert(release.name(), Rc::new(release));
    }

    /// Saves `release`, replacing any release with the same name. Fails if it cannot be written to disk.
    pub fn add(&mut self, release: SignedReleaseManifest) -> Result<(), String> {
        let path = self.dir.join(release.name());
        let dir = path.parent().unwrap_or(&path);
        let written = fs::create_dir_all(dir).and_then(|()| replace(&path, release.text.as_bytes(), 0o600));
        written.map_err(|e| format!("cannot write {}: {e}", path.display()))?;
        self.insert(release);
        Ok(())
    }

    /// Looks up a release by its name, `APPLICATION/VERSION`.
    pub fn get(&self, name: &str) -> Option<&Rc<SignedReleaseManifest>> {
        self.by_name.get(name)
    }

    /// Estimates when the deployment of `release` began, by this node's clock.
    pub fn deployed_at(&self, release: &SignedReleaseManifest) -> UnixTime {
        let modified = fs::metadata(self.dir.join(release.name())).and_then(|stat| stat.modified());
        let received_at = modified.map_or(UnixTime::ZERO, UnixTime::from);
        // The signing time is rounded down, and comes from a clock that may be wrong.
        let signed_at = UnixTime::from_secs(release.manifest.signed_at_secs.saturating_add(1));
        let delay = received_at.duration_since(signed_at).min(MAX_MANIFEST_DELAY);
        UnixTime::from_millis(received_at.as_millis() - millis(delay))
    }

    /// Returns all known releases.
    pub fn all(&self) -> impl Iterator<Item = &Rc<SignedReleaseManifest>> {
        self.by_name.values()
    }

    /// Returns the tie-breaker of each release manifest, indexed by release name. If two different manifests
    /// have the same name, the one with the smaller tie-breaker wins.
    pub fn precedence_keys(&self) -> BTreeMap<String, String> {
        self.precedence_by_name.clone()
    }

    /// Returns the applications that have at least one release.
    pub fn applications(&self) -> BTreeSet<&str> {
        self.all().map(|release| &*release.manifest.application).collect()
    }

    /// Returns the releases of `application`, newest first.
    pub fn for_application(&self, application: &str) -> Vec<&Rc<SignedReleaseManifest>> {
        let from = self
            .by_name
            .range(format!("{application}/")..)
            .map(|(_, release)| release);
        let mut matching: Vec<_> = from
            .take_while(|release| release.manifest.application == application)
            .collect();
        matching.sort_by(|a, b| b.recency().cmp(&a.recency()));
        matching
    }

    /// Returns the release of `application` that matches the image names and the version in `role`. Those
    /// values come from the template variables of a scheduled role.
    pub fn for_role(
        &self,
        application: &str,
        role: &RoleImagesAndHealth,
    ) -> Option<&Rc<SignedReleaseManifest>> {
        let mut candidates = self.for_application(application);
        let is_named =
            |release: &SignedReleaseManifest| role.version.as_ref() == Some(&release.manifest.version);
        // After a rollback, a role that has only data stores may have none of its release's images.
        let is_own_role = role
            .images
            .iter()
            .any(|image| application_of(image) == Some(application));
        candidates.retain(|release| {
            release.image_names().any(|image| role.images.contains(image))
                || is_own_role && release.processes().is_some()
        });
        let named = candidates.iter().find(|release| is_named(release));
        // The releases of an application share images, so only the version identifies one of them.
        let newest = candidates.first().filter(|release| release.processes().is_none());
        named.or(newest).copied()
    }

    /// Returns whether a manifest that a peer has announced should be fetched.
    pub fn should_fetch(&self, name: &str, precedence_key: &str) -> bool {
        self.precedence_by_name
            .get(name)
            .is_none_or(|local_key| **local_key > *precedence_key)
            && !self.declined.contains(&(name.into(), precedence_key.into()))
    }

    /// Marks `release` as unwanted, so that it is not fetched again.
    pub fn decline(&mut self, release: &SignedReleaseManifest) {
        self.declined.insert((release.name(), release.precedence_key()));
    }

    /// Forgets which release manifests this node has deleted or rejected, so that they can be fetched again.
    pub fn clear_declined(&mut self) {
        self.declined.clear();
    }

    /// Deletes the oldest releases of each application, except those for which `must_keep` returns true.
    pub fn prune(&mut self, must_keep: impl Fn(&SignedReleaseManifest) -> bool) {
        let applications = self.applications().into_iter();
        let old = applications.flat_map(|application| {
            self.for_application(application)
                .into_iter()
                .skip(MAX_RETAINED_RELEASES)
        });
        let old: Vec<Rc<SignedReleaseManifest>> =
            old.filter(|release| !must_keep(release)).cloned().collect();
        self.remove(old);
    }

    /// Deletes the releases of `application` that were signed at or before `signed_at`.
    pub fn remove_until(&mut self, application: &str, signed_at: UnixTime) {
        let releases = self.for_application(application).into_iter();
        let old = releases.filter(|release| release.manifest.signed_at() <= signed_at);
        self.remove(old.cloned().collect());
    }

    fn remove(&mut self, releases: Vec<Rc<SignedReleaseManifest>>) {
        for release in releases {
            self.decline(&release);
            self.by_name.remove(&release.name());
            self.precedence_by_name.remove(&release.name());
            // Ignore a failure to remove the manifest file. The removal is attempted again after the next
            // restart.
            let _ = fs::remove_file(self.dir.join(release.name()));
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;
    use verwalter_model::testing::{keys, sample_manifest};

    use super::*;

    #[test]
    fn pruned_releases_are_not_fetched_again() {
        let t = TestTempDir::new();
        let mut versions = ReleaseManifestStore::open(&t.0);
        let key = keys().remove(0);
        let release = |number: u64| {
            let mut manifest = sample_manifest(&format!("v{number}"));
            manifest.signed_at_secs = number;
            SignedReleaseManifest::new(manifest, &key).unwrap()
        };
        (1..=23).for_each(|number| versions.add(release(number)).unwrap());
        versions.prune(|release| release.manifest.version == "v2");
        let wants = |versions: &ReleaseManifestStore, number| {
            versions.should_fetch(&release(number).name(), &release(number).precedence_key())
        };
        assert!(!wants(&versions, 1) && !wants(&versions, 2) && wants(&versions, 24));
        versions.clear_declined();
        assert!(wants(&versions, 1));
        let versions = ReleaseManifestStore::open(&t.0);
        let remaining: Vec<u64> = versions
            .for_application("shop")
            .iter()
            .map(|release| release.manifest.signed_at_secs)
            .collect();
        assert_eq!(
            (remaining.len(), remaining[0], &remaining[19..]),
            (21, 23, &[4, 2][..])
        );
        let mut role = RoleImagesAndHealth::from_variables([&sample_manifest("v1").variables]);
        assert_eq!(versions.for_role("shop", &role).unwrap().manifest.version, "v23");
        role.version = Some("v7".into());
        assert_eq!(versions.for_role("shop", &role).unwrap().manifest.version, "v7");
        assert!(
            versions
                .for_role("shop", &RoleImagesAndHealth::default())
                .is_none()
        );
    }
}
