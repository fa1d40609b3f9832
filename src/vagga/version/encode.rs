//! Encodes the fields and files of build steps into the byte stream from which the version hash is computed.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde_json::Value;

use super::memory::{Encoded, Memory};
use super::stamp::Seen;
use super::{Digest, Sink, VersionError};
use crate::config::document::outside;
use crate::sys::at;
use crate::sys::fs::Stat;
use crate::sys::path::{leads_out, Root};
use crate::vagga::build::step::Step;
use crate::vagga::config::{Container, IdRange, Project};
use crate::vagga::ids::IdMaps;
use crate::vagga::storage::Storage;

/// Size of the read buffer for hashing files.
const BUFFER: usize = 256 * 1024;

/// The ID that a container sees for an unmapped owner (the kernel's overflow ID).
const OVERFLOW_ID: u32 = 65534;

/// Maximum nesting depth of container references. Deeper nesting is treated as a cycle.
pub(super) const MAX_DEPTH: u32 = 100;

/// Encodes the fields of build steps and project files as input for the version hash.
pub struct Encoder<'a> {
    memory: &'a Memory,
    pub project: &'a Project,
    pub storage: &'a Storage,
    pub ids: &'a IdMaps,
    /// The project directory. All project files are opened relative to it.
    pub work: Rc<Root>,
    /// Current nesting depth of containers and sub-configurations, used to detect cycles.
    depth: u32,
    /// If set, the encoder hashes file metadata instead of file contents and records the files here.
    pub(super) seen: Option<&'a Seen>,
    /// Stack of the containers whose encoding is being recorded for the cache. The innermost is last.
    open: Vec<Encoded>,
    sink: &'a mut dyn Sink,
    item: Vec<u8>,
    buffer: Vec<u8>,
}

impl<'a> Encoder<'a> {
    /// Opens the project directory and creates an encoder that writes to `sink`.
    pub fn new(
        memory: &'a Memory,
        project: &'a Project,
        storage: &'a Storage,
        ids: &'a IdMaps,
        sink: &'a mut dyn Sink,
    ) -> Result<Encoder<'a>, VersionError> {
        let work = Root::open(&project.root)
            .map_err(|e| VersionError::failed(format!("cannot open project {:?}: {e}", project.root)))?;
        Ok(Encoder::within(
            Rc::new(work),
            memory,
            project,
            storage,
            ids,
            sink,
        ))
    }

    fn within(
        work: Rc<Root>,
        memory: &'a Memory,
        project: &'a Project,
        storage: &'a Storage,
        ids: &'a IdMaps,
        sink: &'a mut dyn Sink,
    ) -> Encoder<'a> {
        Encoder {
            memory,
            project,
            storage,
            ids,
            work,
            depth: 0,
            seen: None,
            open: Vec::new(),
            sink,
            item: Vec::new(),
            buffer: Vec::new(),
        }
    }

    /// Encodes `title ␀ value ␀`. Numbers are decimal, and booleans are `true` or `false`.
    pub fn field(&mut self, title: &str, value: impl Display) {
        self.item.clear();
        let _ = write!(self.item, "{title}\0{value}\0");
        self.send_item();
    }

    /// Encodes `title ␀ path ␀`, using the raw bytes of the path.
    pub fn path(&mut self, title: &str, path: &Path) {
        self.bytes(title, path.as_os_str().as_bytes());
    }

    /// Encodes a field if `value` is `Some`.
    pub fn opt(&mut self, title: &str, value: &Option<impl Display>) {
        if let Some(value) = value {
            self.field(title, value);
        }
    }

    /// Encodes a path field if `path` is `Some`.
    pub fn opt_path(&mut self, title: &str, path: &Option<PathBuf>) {
        if let Some(path) = path {
            self.path(title, path);
        }
    }

    /// Encodes `title ␀`, then each element followed by `␀`.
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

    /// Encodes a list of decimal numbers.
    pub fn numbers(&mut self, title: &str, list: &[u32]) {
        let text: Vec<String> = list.iter().map(u32::to_string).collect();
        self.list(title, &text);
    }

    /// Encodes a list of ID ranges as `start-end`, where `end` is exclusive.
    pub fn ranges(&mut self, title: &str, ranges: &[IdRange]) {
        let text: Vec<String> = ranges.iter().map(|r| format!("{}-{}", r.start, r.end)).collect();
        self.list(title, &text);
    }

    /// Streams the raw contents of `file` to the sink. When computing a metadata stamp, encodes the file's
    /// metadata instead.
    pub fn contents(&mut self, file: &mut File) -> io::Result<()> {
        if self.seen.is_some() {
            self.look(&at::fstat(file.as_fd())?);
            return Ok(());
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.resize(BUFFER, 0);
        let done = self.read(file, &mut buffer);
        self.buffer = buffer;
        done
    }

    fn read(&mut self, file: &mut File, buffer: &mut [u8]) -> io::Result<()> {
        loop {
            self.memory.reads();
            match file.read(buffer) {
                Ok(0) => return Ok(()),
                Ok(n) => self.raw(buffer.get(..n).unwrap_or_default()),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Encodes `bytes` without any framing.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.sink.contents(bytes);
        if let Some(open) = self.open.last_mut() {
            open.write(bytes);
        }
    }

    fn send_item(&mut self) {
        self.sink.item(&self.item);
        if let Some(open) = self.open.last_mut() {
            open.write(&self.item);
        }
    }

    /// Encodes a file's metadata in place of its contents when computing a metadata stamp. Returns `false` if
    /// the caller must read the file instead.
    pub fn look(&mut self, stat: &Stat) -> bool {
        let Some(seen) = self.seen else {
            return false;
        };
        self.field("stamp", seen.file(stat));
        true
    }

    /// Encodes extra inputs that affect the image but are excluded from the version hash, so that existing
    /// images keep their versions.
    ///
    /// Read errors are ignored here and left for the build to report.
    pub fn beside(&mut self, encode: impl FnOnce(&mut Encoder) -> Result<(), VersionError>) {
        let mut digest = Digest::new();
        let (work, ids) = (self.work.clone(), self.ids);
        let mut sub = Encoder::within(work, self.memory, self.project, self.storage, ids, &mut digest);
        sub.seen = self.seen;
        if encode(&mut sub).is_err() {
            return;
        }
        let digest = digest.finish().0;
        match self.seen {
            Some(_) => self.raw(&digest),
            None => {
                self.sink.beside(&digest);
                if let Some(open) = self.open.last_mut() {
                    open.beside(&digest);
                }
            }
        }
    }

    /// Marks the start of a top-level build step, or the end of the last one.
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
    pub fn container(&self, name: &str) -> Result<&'a Container, VersionError> {
        self.project
            .config
            .containers
            .get(name)
            .ok_or_else(|| VersionError::failed(format!("container {name:?} not found")))
    }

    /// Returns the directory name and the root of the up-to-date image of the container `name`, or `NotReady`
    /// if it is not built.
    pub fn image(&self, name: &str) -> Result<(PathBuf, Root), VersionError> {
        let version = self.memory.version(self.project, self.storage, self.ids, name)?;
        let dir = self.storage.image_dir(name, &version.short());
        let root = Root::open(dir.join("root")).map_err(|error| {
            VersionError::missing_or_failed(format_args!("image of container {name:?}"), &error)
        })?;
        Ok((PathBuf::from(dir.file_name().unwrap_or_default()), root))
    }

    /// Encodes `steps` in order, including the containers that they refer to. An error names the failing
    /// step.
    pub fn steps(&mut self, steps: &[Step]) -> Result<(), VersionError> {
        if self.depth > MAX_DEPTH {
            return Err(VersionError::failed(
                "containers are nested too deeply; at most 100 containers can be built from one \
                 another in a chain",
            ));
        }
        self.depth += 1;
        for step in steps {
            self.bytes("COMMAND", step.name().as_bytes());
            step.hash(self).map_err(|error| name_step(step.name(), error))?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// Encodes the steps of the container `name`. The result is cached, so each container's files are read
    /// only once.
    pub fn steps_of(&mut self, name: &str) -> Result<(), VersionError> {
        let steps = &self.container(name)?.setup;
        let known = format!("{name}\n{}\n{}", self.ids.uid, self.ids.gid);
        if self.seen.is_some() {
            return self.stamp_of(steps, &known);
        }
        let Some(before) = self.sink.state() else {
            return self.steps(steps);
        };
        if self.memory.is_too_long(self.project, name) {
            return self.digest_of(steps, known);
        }
        let (version, others) = before.whole();
        let place = format!("{known}{} {others:?}", version.hex());
        if let Some(after) = self.memory.state(&place).filter(|_| self.open.is_empty()) {
            self.sink.resume(after);
            return Ok(());
        }
        let encoded = match self.memory.replay(&known, self.sink) {
            Some(encoded) => encoded,
            None => {
                self.open.push(Encoded::default());
                let done = self.steps(steps);
                let encoded = Rc::new(self.open.pop().unwrap_or_default());
                done?;
                self.memory.keep(&known, &encoded);
                encoded
            }
        };
        if let Some(open) = self.open.last_mut() {
            open.other(&encoded);
        }
        if let Some(after) = self.sink.state() {
            self.memory.keep_state(place, after);
        }
        Ok(())
    }

    fn stamp_of(&mut self, steps: &[Step], known: &str) -> Result<(), VersionError> {
        let found = self.memory.stamps.borrow().get(known).cloned();
        let stamp = match found {
            Some(stamp) => stamp,
            None => {
                let (mut digest, seen) = (Digest::new(), Seen::default());
                let mut sub = Encoder::new(self.memory, self.project, self.storage, self.ids, &mut digest)?;
                (sub.seen, sub.depth) = (Some(&seen), self.depth);
                sub.steps(steps)?;
                let stamp = seen.stamp(digest);
                self.memory
                    .stamps
                    .borrow_mut()
                    .insert(known.to_string(), stamp.clone());
                stamp
            }
        };
        if let Some(seen) = self.seen {
            seen.container(&stamp);
        }
        self.field("container", stamp.hex());
        Ok(())
    }

    fn digest_of(&mut self, steps: &[Step], known: String) -> Result<(), VersionError> {
        let found = self.memory.digests.borrow().get(&known).cloned();
        let digest = match found {
            Some(digest) => digest,
            None => {
                let mut digest = Digest::new();
                let mut sub = Encoder::new(self.memory, self.project, self.storage, self.ids, &mut digest)?;
                sub.depth = self.depth;
                sub.steps(steps)?;
                self.memory.digests.borrow_mut().insert(known, digest.clone());
                digest
            }
        };
        let (version, others) = digest.whole();
        self.field("container", version.hex() + &others.unwrap_or_default());
        Ok(())
    }

    /// Opens the project directory again, so that a caller can walk it while the encoder is mutably borrowed.
    pub fn project_root(&self) -> Result<Root, VersionError> {
        let path = &self.project.root;
        Root::open(path)
            .map_err(|error| VersionError::failed(format!("cannot open project {path:?}: {error}")))
    }

    /// Opens a project file in the same way as a build. Symlinks may point anywhere inside the project.
    fn open(&self, path: &Path) -> io::Result<File> {
        let file = self.work.read_inside(path.strip_prefix("/").unwrap_or(path));
        file.map_err(|e| match leads_out(&e) {
            true => io::Error::other(outside(path, &self.project.root)),
            false => e,
        })
    }

    /// Encodes the contents of a project file. `description` names the kind of file in error messages.
    pub fn project_file(&mut self, what: &str, path: &Path) -> Result<(), VersionError> {
        self.open(path)
            .and_then(|mut file| self.contents(&mut file))
            .map_err(|error| VersionError::failed(format!("cannot read {what} {path:?}: {error}")))
    }

    /// Reads a small text file of the project, such as a requirements file. A missing file is a fatal error.
    pub fn read_text(&self, path: &Path) -> Result<String, VersionError> {
        let mut text = String::new();
        self.open(path)
            .and_then(|mut f| f.read_to_string(&mut text))
            .map_err(|e| VersionError::failed(format!("cannot read {path:?}: {e}")))?;
        Ok(text)
    }

    /// Reads a small text file of the project. Returns `None` if the file does not exist.
    pub fn read_optional(&self, path: &Path) -> Result<Option<String>, VersionError> {
        match self.open(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            _ => self.read_text(path).map(Some),
        }
    }

    /// Reads a JSON file of the project.
    pub fn read_json(&self, path: &Path) -> Result<Value, VersionError> {
        parse_json(path, &self.read_text(path)?).map_err(VersionError::failed)
    }
}

/// Prefixes a fatal error with the step's name, unless the error already names a more deeply nested step.
fn name_step(name: &str, error: VersionError) -> VersionError {
    const PREFIX: &str = "cannot compute the version hash of step !";
    match error {
        VersionError::Failed(f) if !f.message.starts_with(PREFIX) => {
            VersionError::Failed(f.about(format!("{PREFIX}{name}")))
        }
        other => other,
    }
}

/// Parses `text`, the contents of `path`, as JSON. Ignores a byte-order mark, as npm and yarn do.
pub fn parse_json(path: &Path, text: &str) -> Result<Value, String> {
    serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| format!("cannot parse {path:?}: {error}"))
}

/// Converts a container path under `/work` to a path relative to the project. Returns `None` for other paths.
pub fn below_work(path: &Path) -> Option<&Path> {
    path.strip_prefix("/work").ok()
}
