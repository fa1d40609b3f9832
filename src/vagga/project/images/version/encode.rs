//! Encodes the fields and files of build steps into the byte stream from which the version hash is computed.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use common::config::document::symlink_escape_message;
use serde_json::Value;
use sys::at;
use sys::fs::{FileKind, FileStatMetadata};
use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::ids::configured_range::ConfiguredIdRange;

use super::cache::{EncodedBuildSteps, VersionHashCache, large_file_key};
use super::stamp::InputFileMtimeCollector;
use super::{ContainerVersionHasher, VersionHashError, VersionHashInputSink, is_large_file};
use crate::config::{VaggaContainerConfig, VaggaProject};
use crate::images::build::release_checkout;
use crate::images::build::step::SetupStep;
use crate::storage::ProjectStorage;
use crate::storage::metadata::ImageFlag;

/// Size of the read buffer for hashing files.
pub(super) const READ_BUFFER_BYTES: usize = 256 * 1024;

/// The ID that a container sees for an unmapped owner (the kernel's overflow ID).
const OVERFLOW_ID: u32 = 65534;

/// Maximum nesting depth of container references. Deeper nesting is treated as a cycle.
pub(super) const MAX_NESTING_DEPTH: u32 = 100;

/// Encodes the fields of build steps and project files as input for the version hash.
pub struct VersionHashInputEncoder<'a> {
    cache: &'a VersionHashCache,
    pub project: &'a VaggaProject,
    pub storage: &'a ProjectStorage,
    pub ids: &'a ContainerIdMaps,
    /// The project directory. All project files are opened relative to it.
    pub work: Rc<ConfinedRootDir>,
    /// Current nesting depth of container references and `!SubConfig` steps, used to detect cycles.
    depth: u32,
    /// Collects the input files while a metadata fingerprint is computed. If this field is set, the encoder
    /// hashes the metadata of each file instead of its contents.
    pub(super) stamp_collector: Option<&'a InputFileMtimeCollector>,
    /// The hash input that is being recorded for the cache, with one element per nested container. The
    /// innermost container is last.
    recordings: Vec<EncodedBuildSteps>,
    sink: &'a mut dyn VersionHashInputSink,
    item: Vec<u8>,
    buffer: Vec<u8>,
}

impl<'a> VersionHashInputEncoder<'a> {
    /// Opens the project directory and creates an encoder that writes to `sink`.
    pub fn new(
        cache: &'a VersionHashCache,
        project: &'a VaggaProject,
        storage: &'a ProjectStorage,
        ids: &'a ContainerIdMaps,
        sink: &'a mut dyn VersionHashInputSink,
    ) -> Result<VersionHashInputEncoder<'a>, VersionHashError> {
        let work = ConfinedRootDir::open(&project.root)
            .map_err(|e| VersionHashError::failed(format!("cannot open project {:?}: {e}", project.root)))?;
        Ok(VersionHashInputEncoder::with_root(
            Rc::new(work),
            cache,
            project,
            storage,
            ids,
            sink,
        ))
    }

    fn with_root(
        work: Rc<ConfinedRootDir>,
        cache: &'a VersionHashCache,
        project: &'a VaggaProject,
        storage: &'a ProjectStorage,
        ids: &'a ContainerIdMaps,
        sink: &'a mut dyn VersionHashInputSink,
    ) -> VersionHashInputEncoder<'a> {
        VersionHashInputEncoder {
            cache,
            project,
            storage,
            ids,
            work,
            depth: 0,
            stamp_collector: None,
            recordings: Vec::new(),
            sink,
            item: Vec::new(),
            buffer: Vec::new(),
        }
    }

    /// Writes one field to the hash input as `title ␀ value ␀`, where `␀` is a NUL byte. Numbers are decimal,
    /// and booleans are `true` or `false`.
    pub fn field(&mut self, title: &str, value: impl Display) {
        self.item.clear();
        let _ = write!(self.item, "{title}\0{value}\0");
        self.send_item();
    }

    /// Writes a path field to the hash input as `title ␀ path ␀`, where `␀` is a NUL byte. The path is
    /// written as raw bytes.
    pub fn path(&mut self, title: &str, path: &Path) {
        self.bytes(title, path.as_os_str().as_bytes());
    }

    /// Writes a field to the version hash input if `value` is `Some`.
    pub fn opt(&mut self, title: &str, value: &Option<impl Display>) {
        if let Some(value) = value {
            self.field(title, value);
        }
    }

    /// Writes a path field to the version hash input if `path` is `Some`.
    pub fn opt_path(&mut self, title: &str, path: &Option<PathBuf>) {
        if let Some(path) = path {
            self.path(title, path);
        }
    }

    /// Writes a list field to the hash input: the title and then each element, each followed by a NUL byte.
    pub fn list(&mut self, title: &str, list: &[impl AsRef<OsStr>]) {
        self.item.clear();
        self.item.extend_from_slice(title.as_bytes());
        self.item.push(0);
        for element in list {
            self.item.extend_from_slice(element.as_ref().as_bytes());
            self.item.push(0);
        }
        self.send_item();
    }

    /// Writes a list of numbers to the version hash input, in decimal.
    pub fn numbers(&mut self, title: &str, list: &[u32]) {
        let text: Vec<String> = list.iter().map(u32::to_string).collect();
        self.list(title, &text);
    }

    /// Writes a list of ID ranges to the version hash input. Each range has the form `start-end`, where `end`
    /// is exclusive.
    pub fn ranges(&mut self, title: &str, ranges: &[ConfiguredIdRange]) {
        let text: Vec<String> = ranges.iter().map(|r| format!("{}-{}", r.start, r.end)).collect();
        self.list(title, &text);
    }

    /// Writes the raw contents of `file` to the version hash input. If the encoder is computing a fingerprint
    /// of file metadata, writes the file's metadata instead.
    pub fn contents(&mut self, file: &mut File) -> io::Result<()> {
        if self.stamp_collector.is_some() {
            self.try_encode_metadata(&at::fstat(file.as_fd())?);
            return Ok(());
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.resize(READ_BUFFER_BYTES, 0);
        let result = self.read(file, &mut buffer);
        self.buffer = buffer;
        result
    }

    /// Writes the digest of a large file to the version hash input. Unlike `contents`, this does not read an
    /// unchanged file.
    pub fn file_digest(&mut self, file: &File) -> io::Result<()> {
        let digest = self.cache.file_digest(&self.storage.vagga_dir, file)?;
        self.field("digest", digest.hex());
        Ok(())
    }

    fn read(&mut self, file: &mut File, buffer: &mut [u8]) -> io::Result<()> {
        // Most files fit into the buffer, and need no fstat(2).
        let key = match self.read_chunk(file, buffer)? {
            0 => return Ok(()),
            length if length < buffer.len() => None,
            _ => {
                let stat = at::fstat(file.as_fd())?;
                self.sink.state().and_then(|state| large_file_key(&stat, &state))
            }
        };
        self.resume_or_encode(key, |e| {
            while e.read_chunk(file, buffer)? > 0 {}
            Ok(())
        })
    }

    /// Returns whether `unchanged_files` may hash the entry `stat`. A container that skips files loses its recording,
    /// and deeply nested containers need theirs.
    pub(super) fn can_skip(&self, stat: &FileStatMetadata) -> bool {
        self.stamp_collector.is_none()
            && self.recordings.len() <= 1
            && (stat.kind() != FileKind::File || self.cache.is_settled(stat))
    }

    /// Calls `encode`, which hashes files that cannot change without getting a new timestamp. The files are not
    /// read if this run has hashed them before, with the same metadata and after the same input.
    pub(super) fn unchanged_files(
        &mut self,
        encode: impl Fn(&mut VersionHashInputEncoder) -> Result<(), VersionHashError>,
    ) -> Result<(), VersionHashError> {
        let Some(mut stamp) = self.sink.state() else {
            return encode(self);
        };
        let (work, collector) = (self.work.clone(), InputFileMtimeCollector::default());
        let mut sub = VersionHashInputEncoder::with_root(
            work,
            self.cache,
            self.project,
            self.storage,
            self.ids,
            &mut stamp,
        );
        sub.stamp_collector = Some(&collector);
        encode(&mut sub)?;
        let (digest, extra_hash) = stamp.hashes();
        self.resume_or_encode(
            Some(format!("{} {}", digest.hex(), extra_hash.unwrap_or_default())),
            |e| encode(e),
        )
    }

    /// Continues with the hasher state that is cached under `key`. Otherwise calls `encode` and caches its result.
    fn resume_or_encode<E>(
        &mut self,
        key: Option<String>,
        encode: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let states = &self.cache.states_after_files;
        if let Some(after) = key.as_ref().and_then(|key| states.borrow().get(key).cloned()) {
            self.sink.resume(after);
            if let Some(recording) = self.recordings.last_mut() {
                recording.truncated = true;
            }
            return Ok(());
        }
        encode(self)?;
        states
            .borrow_mut()
            .extend(key.and_then(|key| Some((key, self.sink.state()?))));
        Ok(())
    }

    fn read_chunk(&mut self, file: &mut File, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.cache.report_progress();
            match file.read(buffer) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                result => {
                    return result.inspect(|length| self.raw(buffer.get(..*length).unwrap_or_default()));
                }
            }
        }
    }

    /// Writes `bytes` to the version hash input, without a title or NUL terminator.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.sink.contents(bytes);
        if let Some(recording) = self.recordings.last_mut() {
            recording.write(bytes);
        }
    }

    fn send_item(&mut self) {
        self.sink.item(&self.item);
        if let Some(recording) = self.recordings.last_mut() {
            recording.write(&self.item);
        }
    }

    /// If the encoder is computing a metadata fingerprint, encodes `stat` in place of the file's contents and
    /// returns `true`. Otherwise returns `false`, and the caller must encode the contents.
    pub fn try_encode_metadata(&mut self, stat: &FileStatMetadata) -> bool {
        let Some(collector) = self.stamp_collector else {
            return false;
        };
        self.field("stamp", collector.add_file(stat));
        true
    }

    /// Calls `encode` to write inputs that affect the image but are not part of the version hash. These
    /// inputs go into a separate hash, because adding them to the version hash would change the versions of
    /// existing images.
    ///
    /// Read errors are ignored here. The build reports them later.
    pub fn extra_inputs(
        &mut self,
        encode: impl FnOnce(&mut VersionHashInputEncoder) -> Result<(), VersionHashError>,
    ) {
        let mut digest = ContainerVersionHasher::new();
        let (work, ids) = (self.work.clone(), self.ids);
        let mut sub = VersionHashInputEncoder::with_root(
            work,
            self.cache,
            self.project,
            self.storage,
            ids,
            &mut digest,
        );
        sub.stamp_collector = self.stamp_collector;
        if encode(&mut sub).is_err() {
            return;
        }
        self.send_extra_input(&digest.finish().0);
    }

    /// Like `extra_inputs` with only the contents of `file`, but does not read an unchanged large file.
    pub fn extra_file(&mut self, mut file: File) {
        if self.stamp_collector.is_some() || !at::fstat(file.as_fd()).is_ok_and(|stat| is_large_file(&stat)) {
            self.extra_inputs(|e| {
                e.contents(&mut file)
                    .map_err(|error| VersionHashError::failed(error.to_string()))
            });
        } else if let Ok(digest) = self.cache.file_digest(&self.storage.vagga_dir, &file) {
            self.send_extra_input(&digest.0);
        }
    }

    fn send_extra_input(&mut self, digest: &[u8]) {
        match self.stamp_collector {
            Some(_) => self.raw(digest),
            None => {
                self.sink.extra_input(digest);
                if let Some(recording) = self.recordings.last_mut() {
                    recording.push_extra_input(digest);
                }
            }
        }
    }

    /// Marks the start of a top-level build step, or the end of the last step, so that the sink can save the
    /// hasher state there.
    pub fn boundary(&mut self) {
        self.sink.boundary();
    }

    fn bytes(&mut self, title: &str, value: &[u8]) {
        self.item.clear();
        self.item.extend_from_slice(title.as_bytes());
        self.item.push(0);
        self.item.extend_from_slice(value);
        self.item.push(0);
        self.send_item();
    }

    /// Translates a host UID to the UID that the container sees.
    pub fn inside_uid(&self, uid: u32) -> u32 {
        self.ids.uid.to_inside(uid).unwrap_or(OVERFLOW_ID)
    }

    /// Translates a host GID to the GID that the container sees.
    pub fn inside_gid(&self, gid: u32) -> u32 {
        self.ids.gid.to_inside(gid).unwrap_or(OVERFLOW_ID)
    }

    /// Returns the configuration of the container `name`, which a step refers to.
    pub fn container(&self, name: &str) -> Result<&'a VaggaContainerConfig, VersionHashError> {
        self.project.config.containers.get(name).ok_or_else(|| {
            VersionHashError::failed(format!(
                "container {name:?} not found; check the name against `containers` in vagga.yaml"
            ))
        })
    }

    /// Finds the up-to-date image of the container `name`. Returns the name of the image's directory and its
    /// opened root file system. Fails with `NotReady` if that image is not built.
    pub fn image(&self, name: &str) -> Result<(PathBuf, ConfinedRootDir), VersionHashError> {
        let version = self.cache.version(self.project, self.storage, self.ids, name)?;
        let dir = self.storage.image_dir(name, &version.short());
        let root = ConfinedRootDir::open(dir.join("root")).map_err(|error| {
            VersionHashError::missing_or_failed(format_args!("image of container {name:?}"), &error)
        })?;
        // `version_hash` and `--no-build` need these files again after a return to this version.
        ImageFlag::Compactable.clear(&dir);
        Ok((PathBuf::from(dir.file_name().unwrap_or_default()), root))
    }

    /// Writes the build steps `steps` to the version hash input in order, including the containers that they
    /// refer to. An error names the failing step.
    pub fn steps(&mut self, steps: &[SetupStep]) -> Result<(), VersionHashError> {
        if self.depth > MAX_NESTING_DEPTH {
            return Err(VersionHashError::failed(
                "containers are nested too deeply; at most 100 containers can be built from one \
                 another in a chain",
            ));
        }
        self.depth += 1;
        for step in steps {
            self.bytes("COMMAND", step.name().as_bytes());
            if step.exposes_project() {
                release_checkout::hash(self, step);
            }
            step.hash(self)
                .map_err(|error| add_step_name(step.name(), error))?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// Writes the build steps of the container `name` to the version hash input. The result is cached, so
    /// each container's files are read only once.
    pub fn container_steps(&mut self, name: &str) -> Result<(), VersionHashError> {
        let steps = &self.container(name)?.setup;
        let cache_key = format!("{name}\n{}\n{}", self.ids.uid, self.ids.gid);
        if self.stamp_collector.is_some() {
            return self.encode_container_stamp(steps, &cache_key);
        }
        let Some(before) = self.sink.state() else {
            return self.steps(steps);
        };
        if self.cache.is_too_large_to_inline(self.project, name) {
            return self.encode_container_digest(steps, cache_key);
        }
        let (version, extra_hash) = before.hashes();
        let state_key = format!("{cache_key}{} {}", version.hex(), extra_hash.unwrap_or_default());
        if let Some(after) = self
            .cache
            .state(&state_key)
            .filter(|_| self.recordings.is_empty())
        {
            self.sink.resume(after);
            return Ok(());
        }
        let encoded = match self.cache.replay(&cache_key, self.sink) {
            Some(encoded) => encoded,
            None => {
                self.recordings.push(EncodedBuildSteps::default());
                let result = self.steps(steps);
                let encoded = Rc::new(self.recordings.pop().unwrap_or_default());
                result?;
                self.cache.store_encoded(&cache_key, &encoded);
                encoded
            }
        };
        if let Some(recording) = self.recordings.last_mut() {
            recording.nested(&encoded);
        }
        if let Some(after) = self.sink.state() {
            self.cache.store_state(state_key, after);
        }
        Ok(())
    }

    fn encode_container_stamp(
        &mut self,
        steps: &[SetupStep],
        cache_key: &str,
    ) -> Result<(), VersionHashError> {
        let cached = self.cache.stamps.borrow().get(cache_key).cloned();
        let stamp = match cached {
            Some(stamp) => stamp,
            None => {
                let (mut digest, collector) =
                    (ContainerVersionHasher::new(), InputFileMtimeCollector::default());
                let mut sub = VersionHashInputEncoder::new(
                    self.cache,
                    self.project,
                    self.storage,
                    self.ids,
                    &mut digest,
                )?;
                (sub.stamp_collector, sub.depth) = (Some(&collector), self.depth);
                sub.steps(steps)?;
                let stamp = collector.finish(digest);
                self.cache
                    .stamps
                    .borrow_mut()
                    .insert(cache_key.to_string(), stamp.clone());
                stamp
            }
        };
        if let Some(collector) = self.stamp_collector {
            collector.add_container(&stamp);
        }
        self.field("container", stamp.hex());
        Ok(())
    }

    fn encode_container_digest(
        &mut self,
        steps: &[SetupStep],
        cache_key: String,
    ) -> Result<(), VersionHashError> {
        let cached = self.cache.digests.borrow().get(&cache_key).cloned();
        let digest = match cached {
            Some(digest) => digest,
            None => {
                let mut digest = ContainerVersionHasher::new();
                let mut sub = VersionHashInputEncoder::new(
                    self.cache,
                    self.project,
                    self.storage,
                    self.ids,
                    &mut digest,
                )?;
                sub.depth = self.depth;
                sub.steps(steps)?;
                self.cache.digests.borrow_mut().insert(cache_key, digest.clone());
                digest
            }
        };
        let (version, extra_hash) = digest.hashes();
        self.field("container", version.hex() + &extra_hash.unwrap_or_default());
        Ok(())
    }

    /// Opens the project directory again, so that a caller can walk it while the encoder is mutably borrowed.
    pub fn project_root(&self) -> Result<ConfinedRootDir, VersionHashError> {
        let path = &self.project.root;
        ConfinedRootDir::open(path)
            .map_err(|error| VersionHashError::failed(format!("cannot open project {path:?}: {error}")))
    }

    /// Opens a project file with the same path rules that a build uses. Symlinks may point anywhere inside
    /// the project.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        let file = self.work.read_inside(path.strip_prefix("/").unwrap_or(path));
        file.map_err(|e| {
            if is_escape_error(&e) {
                io::Error::other(symlink_escape_message(path, &self.project.root))
            } else {
                e
            }
        })
    }

    /// Writes the contents of a project file to the version hash input. `description` names the kind of file
    /// in error messages.
    pub fn project_file(&mut self, description: &str, path: &Path) -> Result<(), VersionHashError> {
        self.open(path)
            .and_then(|mut file| self.contents(&mut file))
            .map_err(|error| {
                VersionHashError::failed(format!(
                    "cannot read {description} {path:?}: {error}; \
                the path is relative to the project directory"
                ))
            })
    }

    /// Reads a small text file of the project, such as a requirements file. A missing file is a fatal error.
    pub fn read_text(&self, path: &Path) -> Result<String, VersionHashError> {
        self.open(path)
            .and_then(common::text::read)
            .map_err(|e| VersionHashError::failed(format!("cannot read {path:?}: {e}")))
    }

    /// Reads a small text file of the project. Returns `None` if the file does not exist.
    pub fn read_optional(&self, path: &Path) -> Result<Option<String>, VersionHashError> {
        match self.open(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            _ => self.read_text(path).map(Some),
        }
    }

    /// Reads a JSON file of the project.
    pub fn read_json(&self, path: &Path) -> Result<Value, VersionHashError> {
        parse_json(path, &self.read_text(path)?).map_err(VersionHashError::failed)
    }
}

/// Prefixes a fatal error with the build step's name, unless the error already names a more deeply nested
/// step.
fn add_step_name(name: &str, error: VersionHashError) -> VersionHashError {
    match error {
        VersionHashError::Failed(failure) => {
            VersionHashError::FailedInStep(failure.with_context(format!("step !{name}")))
        }
        other => other,
    }
}

/// Parses `text`, the contents of `path`, as JSON.
pub fn parse_json(path: &Path, text: &str) -> Result<Value, String> {
    serde_json::from_str(text)
        .map_err(|error| format!("cannot parse {path:?}: {error}; correct the JSON syntax in that file"))
}

/// Converts a container path under `/work` to a path relative to the project. Returns `None` for other paths.
pub fn strip_work_prefix(path: &Path) -> Option<&Path> {
    path.strip_prefix("/work").ok()
}
