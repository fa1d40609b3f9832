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

use super::record::{self, Known, Records};
use super::stamp::Stamp;
use super::{Digest, Sink, Version, VersionError};
use crate::sys::tty;
use crate::vagga::config::{Project, Step};
use crate::vagga::ids::IdMaps;
use crate::vagga::storage::Storage;

/// Maximum total size of the encoded steps and file contents in the cache.
const ROOM: usize = 64 << 20;
/// A referenced container that expands to more than this many containers is encoded as its digest instead of
/// inline. Without this limit, hashing can take minutes before each command.
const TOO_OFTEN: u64 = 1 << 17;
/// Maximum number of uses that a Dockerfile stage may expand to before it is encoded as its digest. Each use
/// hashes the stage's files again, and a stage often contains the whole build context.
const MAX_STAGE_USES: u64 = 64;
/// Time spent reading files after which a progress message is printed.
const LONG: Duration = Duration::from_secs(2);

/// Intermediate results of version hashing, cached for one vagga run.
#[derive(Default)]
pub struct Memory {
    /// The encoded steps of each container.
    encoded: RefCell<BTreeMap<String, Rc<Encoded>>>,
    /// The hasher state after a container's steps, keyed by the container and the preceding state.
    states: RefCell<BTreeMap<String, Digest>>,
    /// The number of containers that each container expands to, including itself and repeated references.
    uses: RefCell<BTreeMap<String, u64>>,
    /// Digests of the containers that are encoded as a digest instead of inline.
    pub(super) digests: RefCell<BTreeMap<String, Digest>>,
    /// Metadata stamps of the containers that other containers refer to.
    pub(super) stamps: RefCell<BTreeMap<String, Stamp>>,
    /// Metadata stamp of each requested container, with the time at which the scan started.
    seen: RefCell<BTreeMap<String, Option<(Stamp, SystemTime)>>>,
    records: OnceCell<Records>,
    kept: Cell<usize>,
    /// The time of the first file read, used to decide when to print a progress message.
    reading: Cell<Option<Instant>>,
    silent: Cell<bool>,
}

impl Memory {
    /// Creates a cache that never prints a progress message. Builds use it because they show their own
    /// progress.
    pub fn silent() -> Memory {
        let memory = Memory::default();
        memory.silent.set(true);
        memory
    }

    /// Discards all cached results. Call this when files may have changed.
    pub fn forget(&self) {
        self.encoded.borrow_mut().clear();
        self.states.borrow_mut().clear();
        self.digests.borrow_mut().clear();
        self.stamps.borrow_mut().clear();
        self.seen.borrow_mut().clear();
        self.kept.set(0);
        self.reading.set(None);
    }

    /// Returns the version that an earlier run recorded for the container `name`, if its files are unchanged.
    /// Does not read the files.
    pub fn recall(&self, project: &Project, storage: &Storage, ids: &IdMaps, name: &str) -> Option<Known> {
        let (stamp, _) = self.look(project, storage, ids, name)?;
        let records = self.records.get_or_init(|| Records::read(&storage.vagga_dir));
        records.find(&stamp)
    }

    /// Returns the container's metadata stamp and the start time of the scan, computing them on first use.
    /// Returns `None` if the version does not depend on any file contents.
    fn look(
        &self,
        project: &Project,
        storage: &Storage,
        ids: &IdMaps,
        name: &str,
    ) -> Option<(Stamp, SystemTime)> {
        if let Some(seen) = self.seen.borrow().get(name) {
            return seen.clone();
        }
        let begun = SystemTime::now();
        let stamp = Stamp::of(self, project, storage, ids, name).ok();
        let seen = stamp.filter(|stamp| stamp.files > 0).map(|stamp| (stamp, begun));
        self.seen.borrow_mut().insert(name.to_string(), seen.clone());
        seen
    }

    /// Returns the version of the container `name`, computing it only if no earlier run has recorded it.
    pub fn version(
        &self,
        project: &Project,
        storage: &Storage,
        ids: &IdMaps,
        name: &str,
    ) -> Result<Version, VersionError> {
        if let Some(known) = self.recall(project, storage, ids, name) {
            return Ok(known.version);
        }
        let mut digest = Digest::new();
        super::encode_container(self, project, storage, ids, name, &mut digest)?;
        let (version, others) = digest.whole();
        self.note(storage, name, &Known { version, others });
        Ok(version)
    }

    /// Records a computed version for later runs, if the container's files were scanned beforehand and have
    /// not changed since.
    pub fn note(&self, storage: &Storage, name: &str, known: &Known) {
        if let Some(Some((stamp, begun))) = self.seen.borrow().get(name) {
            record::add(&storage.vagga_dir, stamp, *begun, known);
        }
    }

    /// Returns whether the container `name` exceeds `MAX_CONTAINER_USES` when expanded and must be encoded as
    /// its digest.
    pub(super) fn is_too_long(&self, project: &Project, name: &str) -> bool {
        let mut steps = project
            .config
            .containers
            .get(name)
            .into_iter()
            .flat_map(|c| &c.setup);
        let limit = match steps.any(|step| matches!(step, Step::Instruction(_))) {
            true => MAX_STAGE_USES,
            false => TOO_OFTEN,
        };
        self.uses(project, name, 0) > limit
    }

    fn uses(&self, project: &Project, name: &str, depth: u32) -> u64 {
        if let Some(uses) = self.uses.borrow().get(name) {
            return *uses;
        }
        let container = project.config.containers.get(name);
        // Stop at the depth limit. Reference cycles are reported elsewhere.
        let steps = container
            .filter(|_| depth <= super::encode::MAX_DEPTH)
            .map(|c| &c.setup);
        let taken = steps.into_iter().flatten().filter_map(|step| step.container());
        let uses = taken.fold(1u64, |all, name| {
            all.saturating_add(self.uses(project, name, depth + 1))
        });
        self.uses.borrow_mut().insert(name.to_string(), uses);
        uses
    }

    /// Writes the cached encoding of a container's steps to `sink` and returns it. Returns `None` if it is
    /// not cached.
    pub(super) fn replay(&self, name: &str, sink: &mut dyn Sink) -> Option<Rc<Encoded>> {
        let encoded = self.encoded.borrow().get(name).cloned()?;
        encoded.replay(sink);
        Some(encoded)
    }

    /// Caches the encoded steps of a container if they fit within `MAX_CACHED_BYTES`.
    pub(super) fn keep(&self, name: &str, encoded: &Rc<Encoded>) {
        let all = self.kept.get() + encoded.own;
        if all <= ROOM && !encoded.cut {
            self.kept.set(all);
            self.encoded
                .borrow_mut()
                .insert(name.to_string(), encoded.clone());
        }
    }

    /// Returns the cached hasher state after a container's steps. `key` identifies the container and the
    /// preceding state.
    pub(super) fn state(&self, key: &str) -> Option<Digest> {
        self.states.borrow().get(key).cloned()
    }

    pub(super) fn keep_state(&self, key: String, state: Digest) {
        self.states.borrow_mut().insert(key, state);
    }

    /// Registers a file read, and prints a progress message once if hashing takes long.
    pub(super) fn reads(&self) {
        let since = self.reading.get().unwrap_or_else(Instant::now);
        self.reading.set(Some(since));
        if !self.silent.get() && since.elapsed() > LONG {
            self.silent.set(true);
            if tty::is_terminal(io::stderr().as_fd()) {
                crate::tell!("Hashing the files that the containers depend on...");
            }
        }
    }
}

/// The encoded build steps of a container, with references to the encodings of nested containers.
#[derive(Debug, Default)]
pub(super) struct Encoded {
    parts: Vec<Part>,
    /// Size in bytes, excluding nested containers.
    own: usize,
    /// Whether the encoding exceeded the size limit and cannot be cached.
    pub cut: bool,
}

#[derive(Debug)]
enum Part {
    Bytes(Vec<u8>),
    Beside(Vec<u8>),
    Other(Rc<Encoded>),
}

impl Encoded {
    pub fn write(&mut self, bytes: &[u8]) {
        if self.cut || self.own + bytes.len() > ROOM {
            self.cut = true;
            self.parts.clear();
            return;
        }
        self.own += bytes.len();
        match self.parts.last_mut() {
            Some(Part::Bytes(last)) => last.extend_from_slice(bytes),
            _ => self.parts.push(Part::Bytes(bytes.to_vec())),
        }
    }

    pub fn beside(&mut self, bytes: &[u8]) {
        self.parts.push(Part::Beside(bytes.to_vec()));
    }

    pub fn other(&mut self, other: &Rc<Encoded>) {
        self.cut |= other.cut;
        self.parts.push(Part::Other(other.clone()));
    }

    fn replay(&self, sink: &mut dyn Sink) {
        for part in &self.parts {
            match part {
                Part::Bytes(bytes) => sink.contents(bytes),
                Part::Beside(bytes) => sink.beside(bytes),
                Part::Other(other) => other.replay(sink),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{container, Fixture};
    use super::super::{encode_container, Dump};
    use super::*;
    use crate::config::document::Document;
    use crate::config::keys::Typed;
    use crate::vagga::build::step::{Build, Container, Copy, Depends, Step, Tar};
    use std::path::Path;

    fn step<T: Typed + serde::de::DeserializeOwned>(text: &str) -> T {
        Document::parse("t", text).decode(&T::KIND).unwrap()
    }

    /// Creates a project of `count` containers, each of which depends on the previous two.
    fn parts(count: usize) -> Fixture {
        let names: Vec<String> = (0..count).map(|n| format!("part{n}")).collect();
        let setup = |n: usize| {
            let copy = step::<Copy>("{ source: /work/src, path: /src }");
            let mut steps = vec![Step::Copy(copy)];
            for other in (n.saturating_sub(2)..n).map(|n| &names[n]) {
                steps.push(Step::Container(Container(other.clone())));
                steps.push(Step::Build(step::<Build>(&format!(
                    "{{ container: {other}, path: /x }}"
                ))));
            }
            container(steps)
        };
        let all = (0..count).map(|n| (names[n].as_str(), setup(n))).collect();
        let fixture = Fixture::new(all);
        fixture.write("src/a", "hello");
        fixture
    }

    #[test]
    fn what_is_remembered_changes_no_version() {
        let (f, memory) = (parts(7), Memory::silent());
        for name in ["part2", "part6", "part5", "part6"] {
            let mut digest = Digest::new();
            let mut dump = Dump::default();
            encode_container(&memory, &f.project, &f.storage, &f.ids, name, &mut digest).unwrap();
            encode_container(&Memory::silent(), &f.project, &f.storage, &f.ids, name, &mut dump).unwrap();
            let mut plain = Digest::new();
            plain.contents(&dump.0);
            assert_eq!(digest.finish(), plain.finish(), "{name}");
        }
    }

    #[test]
    fn parts_that_take_one_another_many_times_have_a_version() {
        // Fully expanded, these containers would have more than 2^60 steps.
        let f = parts(60);
        assert_eq!(f.version("part59"), f.version("part59"));
        assert_ne!(f.version("part59"), f.version("part58"));
    }

    #[test]
    fn stages_that_copy_from_one_another_hash_the_context_a_bounded_number_of_times() {
        let step = Step::Dockerfile(step("Dockerfile"));
        let mut f = Fixture::new(vec![("c", container(vec![step]))]);
        let stage = |n: usize| {
            let copies = (n.saturating_sub(2)..n).map(|from| format!("COPY --from={from} /a /a\n"));
            format!("FROM scratch\nCOPY a /a\n{}", copies.collect::<String>())
        };
        f.write("Dockerfile", &(0..18).map(stage).collect::<String>());
        f.write("a", "first");
        crate::vagga::build::dockerfile::expand_all(&mut f.project.config, &f.project.root);
        let memory = Memory::silent();
        let stages = f.project.config.containers.keys();
        let written_out = stages.filter(|name| !memory.is_too_long(&f.project, name));
        assert_eq!(written_out.count(), 8);
        let first = f.version("c").unwrap();
        f.write("a", "second");
        assert_ne!(f.version("c").unwrap(), first);
    }

    #[test]
    fn a_container_that_exceeds_the_memory_limit_is_encoded_again() {
        let mut encoded = Encoded::default();
        encoded.write(b"header");
        encoded.write(&vec![0; ROOM]);
        let memory = Memory::silent();
        memory.keep("large", &Rc::new(encoded));
        assert!(memory.replay("large", &mut Dump::default()).is_none());
    }

    #[test]
    fn versions_are_recalled_until_a_file_changes() {
        let f = parts(3);
        let recall = || {
            Memory::silent()
                .recall(&f.project, &f.storage, &f.ids, "part2")
                .map(|known| known.version)
        };
        let version = || {
            Memory::silent()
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
    fn archives_and_targets_of_links_are_beside_the_version() {
        let steps = vec![
            Step::Tar(step::<Tar>("./a.tar")),
            Step::Depends(step::<Depends>("link")),
        ];
        let f = Fixture::new(vec![("c", container(steps))]);
        f.write("target", "1");
        std::os::unix::fs::symlink(Path::new("target"), f.dir.0.join("link")).unwrap();
        let digest = || {
            let mut digest = Digest::new();
            encode_container(
                &Memory::silent(),
                &f.project,
                &f.storage,
                &f.ids,
                "c",
                &mut digest,
            )
            .unwrap();
            digest.whole()
        };
        let mut seen = vec![digest()];
        for (name, text) in [("a.tar", "1"), ("a.tar", "2"), ("target", "2")] {
            f.write(name, text);
            seen.push(digest());
        }
        assert!(seen.iter().all(|(version, _)| *version == seen[0].0));
        let mut others: Vec<_> = seen.into_iter().map(|(_, others)| others).collect();
        others.dedup();
        assert_eq!(others.len(), 4);
    }
}
