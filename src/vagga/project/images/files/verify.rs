//! `vagga verify`, which compares the files of a container's current image with an index (a list of files
//! and their digests). The index is either stored with the image or supplied by the user.
//!
//! The exit code is 0 if the files match, 1 if they differ and 124 if no comparison is possible.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{VaggaError, exit};

use super::INDEX_FILE;
use super::ids::ImageFileIdMaps;
use super::index::ImageIndex;
use super::scan::scan;
use crate::storage::{ContainerImage, ProjectStorage};

/// Size limit for reading an index.
const MAX_INDEX_BYTES: u64 = 256 << 20;
/// Exit code if the image differs from the index.
const EXIT_DIFFERS: u8 = 1;

/// The differences between an image's files and an index, which lists the expected files and their digests.
/// All path lists are sorted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ImageIndexDiff {
    /// Paths that are only in the index.
    pub missing: Vec<PathBuf>,
    /// Paths that are only in the image.
    pub extra: Vec<PathBuf>,
    /// Paths whose type, symlink target, content or executable bit differs.
    pub corrupted: Vec<PathBuf>,
    /// Whether only modes, owners, times or extended attributes differ.
    pub attributes_differ: bool,
}

impl ImageIndexDiff {
    /// Compares two image indexes. File modes, owners, times and extended attributes are compared only if
    /// both indexes record them.
    pub fn between(expected: &ImageIndex, actual: &ImageIndex) -> ImageIndexDiff {
        let mut out = ImageIndexDiff::default();
        for (path, node) in &expected.nodes {
            match actual.nodes.get(path) {
                None => out.missing.push(path.clone()),
                Some(other) if other != node => out.corrupted.push(path.clone()),
                Some(_) => {}
            }
        }
        let extra = actual
            .nodes
            .keys()
            .filter(|path| !expected.nodes.contains_key(*path));
        out.extra = extra.cloned().collect();
        let attributes = (&expected.attributes, &actual.attributes);
        out.attributes_differ = matches!(attributes, (Some(a), Some(b)) if a != b) && out.lists_are_empty();
        out
    }

    fn lists_are_empty(&self) -> bool {
        [&self.missing, &self.extra, &self.corrupted]
            .iter()
            .all(|list| list.is_empty())
    }

    /// Formats the differences for printing.
    fn to_report(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (title, list) in [
            ("Missing", &self.missing),
            ("Extra", &self.extra),
            ("Corrupted", &self.corrupted),
        ] {
            if !list.is_empty() {
                out.extend(format!("{title} paths:\n").into_bytes());
            }
            for path in list {
                out.push(b'\t');
                match path.as_os_str().as_bytes() {
                    plain if !plain.iter().any(u8::is_ascii_control) => out.extend(plain),
                    _ => out.extend(format!("{path:?}").into_bytes()),
                }
                out.push(b'\n');
            }
        }
        if self.attributes_differ {
            out.extend(b"Modes, owners, times or extended attributes differ\n");
        }
        out
    }
}

/// Reads an image's index. Returns `None` if the file does not exist.
///
/// Symlinks and FIFOs are rejected, because a program in a container could have replaced the index file with
/// one of them. Error messages are one line and omit the path.
pub fn read_index(path: &Path) -> Result<Option<ImageIndex>, String> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e.to_string()),
    };
    match file.metadata() {
        Ok(meta) if meta.is_file() => parse(file).map(Some),
        Ok(_) => Err("it is not a regular file".into()),
        Err(e) => Err(e.to_string()),
    }
}

fn parse(file: File) -> Result<ImageIndex, String> {
    let mut text = String::new();
    let read = file.take(MAX_INDEX_BYTES).read_to_string(&mut text);
    read.map_err(|e| e.to_string())?;
    ImageIndex::parse(&text)
}

/// Runs `vagga verify NAME [--against FILE]` and returns the exit code.
pub fn verify(storage: &ProjectStorage, name: &str, against: Option<&Path>) -> Result<u8, VaggaError> {
    let image = storage.current_image(name).ok_or_else(|| {
        fail(format!("container {name:?} is not built"))
            .with_hint(format!("build it with `vagga build {name}`"))
    })?;
    let _usage_guard = storage.use_image(&image);
    let image_index = image.dir.join(INDEX_FILE);
    let path = against.unwrap_or(&image_index);
    let read = match against {
        // The user chose this path explicitly, so any file type is allowed, including a pipe.
        Some(path) => File::open(path)
            .map_err(|e| e.to_string())
            .and_then(parse)
            .map(Some),
        None => read_index(&image_index),
    };
    let index = match read {
        Ok(Some(index)) => index,
        Ok(None) => {
            return Err(fail(format!(
                "container {name:?} has no file index: {path:?} is missing"
            ))
            .with_hint(
                "run `vagga hardlink` to create the index, or add `index-all-images: true` to \
                 ~/.vagga.yaml to create it on every build",
            ));
        }
        Err(reason) => {
            return Err(fail(format!(
                "cannot read the index (list of file checksums) {path:?}: {reason}; {}",
                if against.is_some() {
                    format!(
                        "pass --against the index.ds1 file of another build, or a copy of that file \
                        (the index of this build is {image_index:?})"
                    )
                } else {
                    format!("replace the damaged image with `vagga build --force {name}`")
                }
            )));
        }
    };
    let stdout = io::stdout().as_fd().try_clone_to_owned();
    let mut out = File::from(stdout.map_err(|e| fail(format!("cannot use stdout: {e}")))?);
    let namespace = ImageFileIdMaps::for_image(&image.dir)?;
    match namespace.run(|| {
        report(
            &image,
            index,
            namespace.has_build_maps,
            against.is_some(),
            &mut out,
        )
    })? {
        ChildWaitStatus::Exited(code) => Ok(code),
        _ => Err(fail(
            "the process that reads the image exited unexpectedly, so the image was not verified; check \
             the kernel log (`dmesg`) for the OOM killer, then run the command again"
                .into(),
        )),
    }
}

/// Compares the files of `image` with `index`, writes the result to `out` and returns the exit code. Must run
/// in a user namespace with the container's UID and GID maps.
fn report(
    image: &ContainerImage,
    mut index: ImageIndex,
    check_attributes: bool,
    is_external_index: bool,
    out: &mut File,
) -> u8 {
    let compared = compare(image, &mut index, check_attributes);
    let mut text = format!("Checking container: {:?}\n", image.dir).into_bytes();
    let code = match compared {
        Err(reason) => {
            common::report!("cannot read {:?}: {reason}", image.root());
            return exit::SETUP;
        }
        Ok(difference) if difference == ImageIndexDiff::default() => {
            text.extend(b"Ok\n");
            0
        }
        Ok(difference) => {
            text.extend(if is_external_index {
                "Container differs from the index\n".bytes()
            } else {
                "Container is corrupted\n".bytes()
            });
            text.extend(difference.to_report());
            EXIT_DIFFERS
        }
    };
    match out.write_all(&text) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => {
            common::report!(
                "{}",
                VaggaError::new(format!("cannot write to stdout: {e}")).report()
            );
            exit::SETUP
        }
        _ => code,
    }
}

fn compare(
    image: &ContainerImage,
    index: &mut ImageIndex,
    check_attributes: bool,
) -> Result<ImageIndexDiff, String> {
    let root = ConfinedRootDir::open(image.root()).map_err(|e| e.to_string())?;
    let text = scan(&root, index.block_size).map_err(|e| e.to_string())?;
    if !check_attributes {
        index.attributes = None;
    }
    Ok(ImageIndexDiff::between(index, &ImageIndex::parse(&text)?))
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message).with_exit(exit::SETUP)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::super::index::ImageIndexWriter;
    use super::*;

    fn index(attributes: Option<&str>, files: &[(&str, u64)]) -> ImageIndex {
        let mut w = ImageIndexWriter::new(1 << 20);
        w.dir(Path::new(""));
        for (name, size) in files {
            let digests = vec![[0; 32]; (*size > 0).into()];
            w.file(OsStr::new(name), false, *size, &digests);
        }
        ImageIndex::parse(&w.finish(attributes)).unwrap()
    }

    #[test]
    fn reports_missing_extra_and_corrupted_paths_in_order() {
        let a = index(Some("1"), &[("a", 0), ("b", 1), ("same", 2)]);
        let b = index(Some("2"), &[("b", 3), ("c\u{7}", 0), ("same", 2)]);
        let text = ImageIndexDiff::between(&a, &b).to_report();
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "Missing paths:\n\t/a\nExtra paths:\n\t\"/c\\u{7}\"\nCorrupted paths:\n\t/b\n"
        );
    }

    #[test]
    fn compares_attributes_only_if_both_indexes_have_them() {
        let files = [("a", 0)];
        let (one, two, none) = (
            index(Some("1"), &files),
            index(Some("2"), &files),
            index(None, &files),
        );
        assert!(ImageIndexDiff::between(&one, &two).attributes_differ);
        for (a, b) in [(&one, &none), (&none, &two), (&one, &one)] {
            assert_eq!(ImageIndexDiff::between(a, b), ImageIndexDiff::default());
        }
    }
}
