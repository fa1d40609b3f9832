//! `_verify`, which compares the files of a container's current image with an index. The index is either the
//! image's own or one supplied by the user.
//!
//! The exit code is 0 if the files match, 1 if they differ and 124 if no comparison is possible.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::ids::View;
use super::index::Index;
use super::scan::scan;
use super::INDEX;
use crate::sys::path::Root;
use crate::sys::process::Status;
use crate::vagga::failure::{exit, Failure};
use crate::vagga::storage::{Image, Storage};

/// Size limit for reading an index.
const INDEX_MAX: u64 = 256 << 20;
/// Exit code if the image differs from the index.
const DIFFERS: u8 = 1;

/// The differences between an image and an index. All path lists are sorted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Paths that are only in the index.
    pub missing: Vec<PathBuf>,
    /// Paths that are only in the image.
    pub extra: Vec<PathBuf>,
    /// Paths whose type, symlink target, content or executable bit differs.
    pub corrupted: Vec<PathBuf>,
    /// Whether only modes, owners, times or extended attributes differ.
    pub attributes: bool,
}

impl Difference {
    /// Compares two indexes. Attributes are compared only if both indexes record them.
    pub fn between(expected: &Index, found: &Index) -> Difference {
        let mut out = Difference::default();
        for (path, node) in &expected.nodes {
            match found.nodes.get(path) {
                None => out.missing.push(path.clone()),
                Some(other) if other != node => out.corrupted.push(path.clone()),
                Some(_) => {}
            }
        }
        let extra = found
            .nodes
            .keys()
            .filter(|path| !expected.nodes.contains_key(*path));
        out.extra = extra.cloned().collect();
        let attributes = (&expected.attributes, &found.attributes);
        out.attributes = matches!(attributes, (Some(a), Some(b)) if a != b) && out.lists_are_empty();
        out
    }

    fn lists_are_empty(&self) -> bool {
        [&self.missing, &self.extra, &self.corrupted]
            .iter()
            .all(|list| list.is_empty())
    }

    /// Formats the differences for printing.
    fn text(&self) -> Vec<u8> {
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
        if self.attributes {
            out.extend(b"Modes, owners, times or extended attributes differ\n");
        }
        out
    }
}

/// Reads an image's index. Returns `None` if the file does not exist.
///
/// Symlinks and FIFOs are rejected, because a program could have replaced the index with one. Errors are one
/// line and omit the path.
pub fn read_index(path: &Path) -> Result<Option<Index>, String> {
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

fn parse(file: File) -> Result<Index, String> {
    let mut text = String::new();
    let read = file.take(INDEX_MAX).read_to_string(&mut text);
    read.map_err(|e| e.to_string())?;
    Index::parse(&text)
}

/// Runs `vagga _verify NAME [--against FILE]` and returns the exit code.
pub fn verify(storage: &Storage, name: &str, against: Option<&Path>) -> Result<u8, Failure> {
    let image = storage.current(name).ok_or_else(|| {
        fail(format!("container {name:?} is not built"))
            .with_hint(format!("build it with `vagga _build {name}`"))
    })?;
    let _used = storage.use_image(&image);
    let own = image.dir.join(INDEX);
    let path = against.unwrap_or(&own);
    let read = match against {
        // The user chose this path explicitly, so any file type is allowed, including a pipe.
        Some(path) => File::open(path)
            .map_err(|e| e.to_string())
            .and_then(parse)
            .map(Some),
        None => read_index(&own),
    };
    let index = match read {
        Ok(Some(index)) => index,
        Ok(None) => {
            return Err(fail(format!(
                "container {name:?} has no file index: {path:?} is missing"
            ))
            .with_hint(
                "run `vagga _hardlink` to create the index, or enable the index-all-images setting to \
                     create it on every build",
            ))
        }
        Err(why) => {
            return Err(fail(format!(
                "cannot use the index {path:?}: {why}; to create a new index, run `vagga _build --force \
                 {name}` and then `vagga _hardlink` (--against expects the index.ds1 file of an image)"
            )))
        }
    };
    let stdout = io::stdout().as_fd().try_clone_to_owned();
    let mut out = File::from(stdout.map_err(|e| fail(format!("cannot use stdout: {e}")))?);
    let view = View::of_image(&image.dir)?;
    match view.run(|| report(&image, index, view.own, against.is_some(), &mut out))? {
        Status::Exited(code) => Ok(code),
        _ => Err(fail(
            "the process that reads the image exited unexpectedly, so the image was not verified; check \
             the kernel log (`dmesg`) for the OOM killer, then run the command again"
                .into(),
        )),
    }
}

/// Compares `image` with `index`, writes the result to `out` and returns the exit code. Must run with the
/// container's ID maps.
fn report(image: &Image, mut index: Index, owners: bool, elsewhere: bool, out: &mut File) -> u8 {
    let compared = compare(image, &mut index, owners);
    let mut text = format!("Checking container: {:?}\n", image.dir).into_bytes();
    let code = match compared {
        Err(why) => {
            crate::tell!("cannot read {:?}: {why}", image.root());
            return exit::SETUP;
        }
        Ok(difference) if difference == Difference::default() => {
            text.extend(b"Ok\n");
            0
        }
        Ok(difference) => {
            text.extend(match elsewhere {
                true => "Container differs from the index\n".bytes(),
                false => "Container is corrupted\n".bytes(),
            });
            text.extend(difference.text());
            DIFFERS
        }
    };
    match out.write_all(&text) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => {
            crate::tell!("cannot write to stdout: {e}");
            exit::SETUP
        }
        _ => code,
    }
}

fn compare(image: &Image, index: &mut Index, owners: bool) -> Result<Difference, String> {
    let root = Root::open(image.root()).map_err(|e| e.to_string())?;
    let text = scan(&root, index.hash, index.block_size).map_err(|e| e.to_string())?;
    if !owners {
        index.attributes = None;
    }
    Ok(Difference::between(index, &Index::parse(&text)?))
}

fn fail(message: String) -> Failure {
    Failure::new(message).with_exit(exit::SETUP)
}

#[cfg(test)]
mod tests {
    use super::super::digest::HashKind;
    use super::super::index::IndexWriter;
    use super::*;
    use std::ffi::OsStr;

    fn index(attributes: Option<&str>, files: &[(&str, u64)]) -> Index {
        let mut w = IndexWriter::new(HashKind::Sha512, 1 << 20);
        w.dir(Path::new(""));
        for (name, size) in files {
            let digests = vec![[0; 32]; (*size > 0).into()];
            w.file(OsStr::new(name), false, *size, &digests);
        }
        Index::parse(&w.finish(attributes)).unwrap()
    }

    #[test]
    fn lists_are_printed_in_their_order() {
        let a = index(Some("1"), &[("a", 0), ("b", 1), ("same", 2)]);
        let b = index(Some("2"), &[("b", 3), ("c\u{7}", 0), ("same", 2)]);
        let text = Difference::between(&a, &b).text();
        assert_eq!(
            String::from_utf8(text).unwrap(),
            "Missing paths:\n\t/a\nExtra paths:\n\t\"/c\\u{7}\"\nCorrupted paths:\n\t/b\n"
        );
    }

    #[test]
    fn attributes_count_only_where_both_have_them() {
        let files = [("a", 0)];
        let (one, two, none) = (
            index(Some("1"), &files),
            index(Some("2"), &files),
            index(None, &files),
        );
        assert!(Difference::between(&one, &two).attributes);
        for (a, b) in [(&one, &none), (&none, &two), (&one, &one)] {
            assert_eq!(Difference::between(a, b), Difference::default());
        }
    }
}
