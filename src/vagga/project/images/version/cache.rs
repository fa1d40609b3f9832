//! Caches version hash computations within one vagga run, so that files shared by many containers are read
//! only once.
//!
//! The cache is valid only while no file changes, so callers must clear it after a build.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use sys::fs::FileStatMetadata;
use sys::tty;
use vagga_base::ids::ContainerIdMaps;

use super::record::{self, RecordedContainerHashes};
use super::stamp::{BuildInputMetadataFingerprint, file_stamp};
use super::{ContainerVersionHash, ContainerVersionHasher, VersionHashError, VersionHashInputSink};
use crate::config::{SetupStep, VaggaProject};
use crate::storage::ProjectStorage;

/// Maximum total size of the cached version hash input, which consists of serialized build steps and file
/// contents.
const MAX_CACHED_BYTES: usize = 64 << 20;
/// Maximum number of containers that one container may refer to, directly or indirectly, before it is hashed
/// differently. Repeated references count each time. The version hash normally includes all build steps of a
/// referenced container. Above this limit, it includes only that container's digest. Without the limit,
/// hashing can take minutes before each command.
const MAX_CONTAINER_USES: u64 = 1 << 17;
/// Maximum number of Dockerfile stages that one stage may refer to, directly or indirectly, before it is
/// hashed differently. Repeated references count each time. The version hash normally includes all build
/// steps of a referenced stage. Above this limit, it includes only that stage's digest. The limit is low
/// because every repeat hashes a stage's files again, and a stage often contains the whole build context.
const MAX_STAGE_USES: u64 = 64;
/// Time spent reading files after which a progress message is printed.
const PROGRESS_MESSAGE_DELAY: Duration = Duration::from_secs(2);

/// Intermediate results of version hashing, cached for one vagga run.
#[derive(Default)]
pub struct VersionHashCache {
    /// The version hash input for the build steps of each container, by container name.
    encoded: RefCell<BTreeMap<String, Rc<EncodedBuildSteps>>>,
    /// The state of the hasher after a container's build steps were hashed. The map key identifies the
    /// container and the state of the hasher before those steps.
    states: RefCell<BTreeMap<String, ContainerVersionHasher>>,
    /// The state of the hasher after a large file or a batch of files. The keys include the files' metadata, so `clear`
    /// keeps these states, and the checks during and after a build do not read unchanged files again.
    pub(super) states_after_files: RefCell<BTreeMap<String, ContainerVersionHasher>>,
    /// The time of the first call to `is_settled`.
    first_check: OnceCell<SystemTime>,
    /// For each container, the total number of containers that it refers to directly or indirectly. The count
    /// includes the container itself and every repeated reference.
    use_counts: RefCell<BTreeMap<String, u64>>,
    /// Digests of referenced containers that have too many nested references to hash step by step. The
    /// version hash includes such a digest in place of the container's build steps.
    pub(super) digests: RefCell<BTreeMap<String, ContainerVersionHasher>>,
    /// File metadata fingerprints of the containers that other containers refer to, by container name.
    pub(super) stamps: RefCell<BTreeMap<String, BuildInputMetadataFingerprint>>,
    /// For each container whose version was requested, the fingerprint of its file metadata and the time at
    /// which the scan of its files started.
    scans: RefCell<BTreeMap<String, Option<(BuildInputMetadataFingerprint, SystemTime)>>>,
    cached_bytes: Cell<usize>,
    /// The time of the first file read, used to decide when to print a progress message.
    reading_since: Cell<Option<Instant>>,
    silent: Cell<bool>,
}

impl VersionHashCache {
    /// Creates a cache that never prints a progress message. Builds use it because they show their own
    /// progress.
    pub fn silent() -> VersionHashCache {
        let memory = VersionHashCache::default();
        memory.silent.set(true);
        memory
    }

    /// Creates a silent cache with the results that stay valid when files change.
    pub fn for_recheck(&self) -> VersionHashCache {
        VersionHashCache {
            states_after_files: self.states_after_files.clone(),
            first_check: self.first_check.clone(),
            ..VersionHashCache::silent()
        }
    }

    /// Returns whether any change of the file would change its timestamp. The result does not depend on the duration
    /// of the build, so that every check forms the same batches of files.
    pub(super) fn is_settled(&self, stat: &FileStatMetadata) -> bool {
        !record::was_recent_at(stat.ctime, *self.first_check.get_or_init(SystemTime::now))
    }

    /// Discards the results that a changed file would invalidate. Call this when files may have changed.
    pub fn clear(&self) {
        self.encoded.borrow_mut().clear();
        self.states.borrow_mut().clear();
        self.digests.borrow_mut().clear();
        self.stamps.borrow_mut().clear();
        self.scans.borrow_mut().clear();
        self.cached_bytes.set(0);
        self.reading_since.set(None);
    }

    /// Returns the version hash that an earlier vagga run saved for the container `name`, if the container's
    /// input files are unchanged. Checks only file metadata and does not read the files.
    pub fn recorded_version(
        &self,
        project: &VaggaProject,
        storage: &ProjectStorage,
        ids: &ContainerIdMaps,
        name: &str,
    ) -> Option<RecordedContainerHashes> {
        let (stamp, _) = self.scan_files(project, storage, ids, name)?;
        record::find(&storage.vagga_dir, &stamp)
    }

    /// Returns the fingerprint of the container's file metadata, and the time at which the scan of the files
    /// started. The files are scanned only on the first call. Returns `None` if the container's version does
    /// not depend on any file contents.
    fn scan_files(
        &self,
        project: &VaggaProject,
        storage: &ProjectStorage,
        ids: &ContainerIdMaps,
        name: &str,
    ) -> Option<(BuildInputMetadataFingerprint, SystemTime)> {
        if let Some(scan) = self.scans.borrow().get(name) {
            return scan.clone();
        }
        let started = SystemTime::now();
        let stamp = BuildInputMetadataFingerprint::compute(self, project, storage, ids, name).ok();
        let scan = stamp
            .filter(|stamp| stamp.file_count > 0)
            .map(|stamp| (stamp, started));
        self.scans.borrow_mut().insert(name.to_string(), scan.clone());
        scan
    }

    /// Returns the version hash of the container `name`. The hash is computed only if no earlier vagga run
    /// has saved it.
    pub fn version(
        &self,
        project: &VaggaProject,
        storage: &ProjectStorage,
        ids: &ContainerIdMaps,
        name: &str,
    ) -> Result<ContainerVersionHash, VersionHashError> {
        if let Some(recorded) = self.recorded_version(project, storage, ids, name) {
            return Ok(recorded.version);
        }
        let mut digest = ContainerVersionHasher::new();
        super::encode_container(self, project, storage, ids, name, &mut digest)?;
        let (version, extra_hash) = digest.hashes();
        self.record_version(storage, name, &RecordedContainerHashes { version, extra_hash });
        Ok(version)
    }

    /// Saves a computed version hash on disk for later vagga runs. The hash is saved only if the metadata of
    /// the container's input files was scanned before the computation and has not changed since.
    pub fn record_version(&self, storage: &ProjectStorage, name: &str, recorded: &RecordedContainerHashes) {
        if let Some(Some((stamp, started))) = self.scans.borrow().get(name) {
            record::add(&storage.vagga_dir, stamp, *started, recorded);
        }
    }

    /// Returns whether the container `name` has too many direct and indirect references to other containers,
    /// counting repeats. The limit is `MAX_CONTAINER_USES`, or `MAX_STAGE_USES` for a Dockerfile stage. Above
    /// the limit, version hashes include the container's digest instead of its build steps.
    pub(super) fn is_too_large_to_inline(&self, project: &VaggaProject, name: &str) -> bool {
        let mut steps = project
            .config
            .containers
            .get(name)
            .into_iter()
            .flat_map(|c| &c.setup);
        let limit = if steps.any(|step| matches!(step, SetupStep::Instruction(_))) {
            MAX_STAGE_USES
        } else {
            MAX_CONTAINER_USES
        };
        self.count_uses(project, name, 0) > limit
    }

    fn count_uses(&self, project: &VaggaProject, name: &str, depth: u32) -> u64 {
        if let Some(uses) = self.use_counts.borrow().get(name) {
            return *uses;
        }
        let container = project.config.containers.get(name);
        // Stop following container references at the depth limit, so that a cycle cannot cause endless
        // recursion. Cycles are reported elsewhere.
        let steps = container
            .filter(|_| depth <= super::encode::MAX_NESTING_DEPTH)
            .map(|c| &c.setup);
        let referenced = steps.into_iter().flatten().filter_map(|step| step.container());
        let uses = referenced.fold(1u64, |total, name| {
            total.saturating_add(self.count_uses(project, name, depth + 1))
        });
        self.use_counts.borrow_mut().insert(name.to_string(), uses);
        uses
    }

    /// Writes the cached version hash input for the build steps of the container `name` to `sink`, and also
    /// returns that input. Returns `None` if it is not cached.
    pub(super) fn replay(
        &self,
        name: &str,
        sink: &mut dyn VersionHashInputSink,
    ) -> Option<Rc<EncodedBuildSteps>> {
        let encoded = self.encoded.borrow().get(name).cloned()?;
        encoded.replay(sink);
        Some(encoded)
    }

    /// Caches the version hash input for a container's build steps, if it fits within `MAX_CACHED_BYTES`.
    pub(super) fn store_encoded(&self, name: &str, encoded: &Rc<EncodedBuildSteps>) {
        let total = self.cached_bytes.get() + encoded.own_bytes;
        if total <= MAX_CACHED_BYTES && !encoded.truncated {
            self.cached_bytes.set(total);
            self.encoded
                .borrow_mut()
                .insert(name.to_string(), encoded.clone());
        }
    }

    /// Returns the cached state that the hasher had after a container's build steps were hashed. `key`
    /// identifies the container and the state of the hasher before those steps.
    pub(super) fn state(&self, key: &str) -> Option<ContainerVersionHasher> {
        self.states.borrow().get(key).cloned()
    }

    pub(super) fn store_state(&self, key: String, state: ContainerVersionHasher) {
        self.states.borrow_mut().insert(key, state);
    }

    /// Called for each file that is read for a version hash. Prints a progress message once if hashing takes
    /// long.
    pub(super) fn report_progress(&self) {
        let since = self.reading_since.get().unwrap_or_else(Instant::now);
        self.reading_since.set(Some(since));
        if !self.silent.get() && since.elapsed() > PROGRESS_MESSAGE_DELAY {
            self.silent.set(true);
            if tty::is_terminal(io::stderr().as_fd()) {
                common::report!("Hashing the files that the containers depend on...");
            }
        }
    }
}

/// Returns the key of `states_after_files` for a hasher in the state `before`, unless the file is small or has just changed.
pub(super) fn large_file_key(stat: &FileStatMetadata, before: &ContainerVersionHasher) -> Option<String> {
    let is_cacheable = stat.size > MAX_CACHED_BYTES as u64 && !record::is_recent(stat.ctime);
    let (version, extra_hash) = is_cacheable.then(|| before.hashes())?;
    Some(format!(
        "{} {} {}",
        file_stamp(stat),
        version.hex(),
        extra_hash.unwrap_or_default()
    ))
}

/// The version hash input for a container's build steps. The input of other containers that those steps refer
/// to is stored by reference.
#[derive(Debug, Default)]
pub(super) struct EncodedBuildSteps {
    parts: Vec<EncodedBuildStepsPart>,
    /// Size of this container's hash input in bytes, excluding the containers that it refers to.
    own_bytes: usize,
    /// Whether the hash input exceeded the cache's size limit, so that it is incomplete and cannot be cached.
    pub truncated: bool,
}

#[derive(Debug)]
enum EncodedBuildStepsPart {
    Bytes(Vec<u8>),
    ExtraInput(Vec<u8>),
    Nested(Rc<EncodedBuildSteps>),
}

impl EncodedBuildSteps {
    pub fn write(&mut self, bytes: &[u8]) {
        if self.truncated || self.own_bytes + bytes.len() > MAX_CACHED_BYTES {
            self.truncated = true;
            self.parts.clear();
            return;
        }
        self.own_bytes += bytes.len();
        match self.parts.last_mut() {
            Some(EncodedBuildStepsPart::Bytes(last)) => last.extend_from_slice(bytes),
            _ => self.parts.push(EncodedBuildStepsPart::Bytes(bytes.to_vec())),
        }
    }

    pub fn push_extra_input(&mut self, bytes: &[u8]) {
        self.parts.push(EncodedBuildStepsPart::ExtraInput(bytes.to_vec()));
    }

    pub fn nested(&mut self, nested: &Rc<EncodedBuildSteps>) {
        self.truncated |= nested.truncated;
        self.parts.push(EncodedBuildStepsPart::Nested(nested.clone()));
    }

    fn replay(&self, sink: &mut dyn VersionHashInputSink) {
        for part in &self.parts {
            match part {
                EncodedBuildStepsPart::Bytes(bytes) => sink.contents(bytes),
                EncodedBuildStepsPart::ExtraInput(bytes) => sink.extra_input(bytes),
                EncodedBuildStepsPart::Nested(nested) => nested.replay(sink),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use common::config::document::YamlDocument;
    use common::config::keys::HasConfigSchema;

    use super::super::fixture::{VersionTestProject, container};
    use super::super::{VersionHashByteCollector, encode_container};
    use super::*;
    use crate::images::build::step::{
        BaseContainerStep, CopyFromContainerStep, CopyStep, DependsStep, SetupStep, TarStep,
    };

    fn step<T: HasConfigSchema + serde::de::DeserializeOwned>(text: &str) -> T {
        YamlDocument::parse("t", text).decode(&T::KIND).unwrap()
    }

    /// Creates a project of `count` containers, each of which depends on the previous two.
    fn chained_containers(count: usize) -> VersionTestProject {
        let names: Vec<String> = (0..count).map(|n| format!("part{n}")).collect();
        let setup = |n: usize| {
            let copy = step::<CopyStep>("{ source: /work/src, path: /src }");
            let mut steps = vec![SetupStep::Copy(copy)];
            for other in (n.saturating_sub(2)..n).map(|n| &names[n]) {
                steps.push(SetupStep::Container(BaseContainerStep(other.clone())));
                steps.push(SetupStep::Build(step::<CopyFromContainerStep>(&format!(
                    "{{ container: {other}, path: /x }}"
                ))));
            }
            container(steps)
        };
        let all = (0..count).map(|n| (names[n].as_str(), setup(n))).collect();
        let fixture = VersionTestProject::new(all);
        fixture.write("src/a", "hello");
        fixture
    }

    #[test]
    fn caching_does_not_change_versions() {
        let (f, memory) = (chained_containers(7), VersionHashCache::silent());
        for name in ["part2", "part6", "part5", "part6"] {
            let mut digest = ContainerVersionHasher::new();
            let mut dump = VersionHashByteCollector::default();
            encode_container(&memory, &f.project, &f.storage, &f.ids, name, &mut digest).unwrap();
            encode_container(
                &VersionHashCache::silent(),
                &f.project,
                &f.storage,
                &f.ids,
                name,
                &mut dump,
            )
            .unwrap();
            let mut plain = ContainerVersionHasher::new();
            plain.contents(&dump.0);
            assert_eq!(digest.finish(), plain.finish(), "{name}");
        }
    }

    #[test]
    fn exponentially_nested_containers_have_a_version() {
        // If every container reference were expanded, these containers would have more than 2^60 build steps.
        let f = chained_containers(60);
        assert_eq!(f.version("part59"), f.version("part59"));
        assert_ne!(f.version("part59"), f.version("part58"));
    }

    #[test]
    fn stages_that_copy_from_one_another_hash_the_context_a_bounded_number_of_times() {
        let step = SetupStep::Dockerfile(step("Dockerfile"));
        let mut f = VersionTestProject::new(vec![("c", container(vec![step]))]);
        let stage = |n: usize| {
            let copies = (n.saturating_sub(2)..n).map(|from| format!("COPY --from={from} /a /a\n"));
            format!("FROM scratch\nCOPY a /a\n{}", copies.collect::<String>())
        };
        f.write("Dockerfile", &(0..18).map(stage).collect::<String>());
        f.write("a", "first");
        crate::config::dockerfile_expansion::expand_all(&mut f.project.config, &f.project.root);
        let memory = VersionHashCache::silent();
        let stages = f.project.config.containers.keys();
        let inlined = stages.filter(|name| !memory.is_too_large_to_inline(&f.project, name));
        assert_eq!(inlined.count(), 8);
        let first = f.version("c").unwrap();
        f.write("a", "second");
        assert_ne!(f.version("c").unwrap(), first);
    }

    #[test]
    fn encoding_larger_than_the_cache_limit_is_not_cached() {
        let mut encoded = EncodedBuildSteps::default();
        encoded.write(b"header");
        encoded.write(&vec![0; MAX_CACHED_BYTES]);
        let memory = VersionHashCache::silent();
        memory.store_encoded("large", &Rc::new(encoded));
        assert!(
            memory
                .replay("large", &mut VersionHashByteCollector::default())
                .is_none()
        );
    }

    #[test]
    fn large_file_is_read_again_only_after_a_change() {
        use std::os::unix::fs::FileExt;
        let f = chained_containers(1);
        let model = std::fs::File::create(f.dir.0.join("src/model")).unwrap();
        model.set_len(MAX_CACHED_BYTES as u64 + 1).unwrap();
        std::thread::sleep(Duration::from_millis(3100));
        let bytes_read = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            counters
                .split_whitespace()
                .nth(1)
                .unwrap()
                .parse::<usize>()
                .unwrap()
        };
        let cache = VersionHashCache::silent();
        let version = || {
            cache.clear();
            super::super::version_by_steps(&cache, &f.project, &f.storage, &f.ids, "part0")
                .0
                .unwrap()
        };
        let (first, before) = (version(), bytes_read());
        assert_eq!(version(), first);
        assert!(bytes_read() - before < 1 << 20);
        f.write("src/a", "other");
        let second = version();
        assert_ne!(second, first);
        model.write_all_at(b"x", MAX_CACHED_BYTES as u64).unwrap();
        assert_ne!(version(), second);
    }

    #[test]
    fn recorded_version_is_used_until_a_file_changes() {
        let f = chained_containers(3);
        let recall = || {
            VersionHashCache::silent()
                .recorded_version(&f.project, &f.storage, &f.ids, "part2")
                .map(|recorded| recorded.version)
        };
        let version = || {
            VersionHashCache::silent()
                .version(&f.project, &f.storage, &f.ids, "part2")
                .unwrap()
        };
        let first = version();
        assert_eq!(
            recall(),
            None,
            "the file may change again within the same tick of the clock"
        );
        std::thread::sleep(Duration::from_millis(4100));
        assert_eq!((version(), recall()), (first, Some(first)));
        f.write("src/a", "other");
        assert_eq!(recall(), None);
        assert_ne!(version(), first);
        f.write(".vagga/.versions", "damaged");
        assert_eq!(version(), f.version("part2").unwrap());
    }

    #[test]
    fn archives_and_symlink_targets_affect_only_the_extra_hash() {
        let steps = vec![
            SetupStep::Tar(step::<TarStep>("./a.tar")),
            SetupStep::Depends(step::<DependsStep>("link")),
        ];
        let f = VersionTestProject::new(vec![("c", container(steps))]);
        f.write("target", "1");
        std::os::unix::fs::symlink(Path::new("target"), f.dir.0.join("link")).unwrap();
        let digest = || {
            let mut digest = ContainerVersionHasher::new();
            encode_container(
                &VersionHashCache::silent(),
                &f.project,
                &f.storage,
                &f.ids,
                "c",
                &mut digest,
            )
            .unwrap();
            digest.hashes()
        };
        let mut hashes = vec![digest()];
        for (name, text) in [("a.tar", "1"), ("a.tar", "2"), ("target", "2")] {
            f.write(name, text);
            hashes.push(digest());
        }
        assert!(hashes.iter().all(|(version, _)| *version == hashes[0].0));
        let mut extra_hashes: Vec<_> = hashes.into_iter().map(|(_, extra_hashes)| extra_hashes).collect();
        extra_hashes.dedup();
        assert_eq!(extra_hashes.len(), 4);
    }
}
