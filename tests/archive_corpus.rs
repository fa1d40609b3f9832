//! Replays the corpora of the archive fuzz targets. No input may cause a panic or a write outside the target
//! directory.

#![cfg(feature = "vagga")]

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use orchestration::sys::path::Root;
use orchestration::vagga::archive::{decompress, unpack_tar, unpack_zip, Options, Writer};
use orchestration::vagga::build::alpine::apk::Apk;
use orchestration::vagga::build::alpine::index;
use orchestration::vagga::build::alpine::keys::Keys;
use orchestration::vagga::build::debian::deb::Deb;

/// Maximum number of decompressed bytes to read. Matches the fuzz targets.
const LIMIT: u64 = 4 << 20;

/// Calls `replay` for every file in the corpus of the fuzz target `target`.
fn each(target: &str, mut replay: impl FnMut(&Path)) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/corpus")
        .join(target);
    let mut files: Vec<PathBuf> = fs::read_dir(&dir).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty(), "{}", dir.display());
    files.iter().for_each(|path| replay(path));
}

/// Calls `unpack` with a temporary root directory and asserts that nothing was written outside the root.
fn confined(name: &Path, unpack: impl FnOnce(&Root)) {
    // Include the corpus name, because different corpora have files with the same name and their tests run in
    // parallel.
    let name = name
        .components()
        .rev()
        .take(2)
        .map(|c| c.as_os_str().to_string_lossy())
        .collect::<Vec<_>>()
        .join("-");
    let dir = std::env::temp_dir().join(format!("archive-corpus-{}-{name}", std::process::id()));
    fs::create_dir_all(dir.join("root")).unwrap();
    fs::write(dir.join("secret"), "secret").unwrap();
    unpack(&Root::open(dir.join("root")).unwrap());
    assert_eq!(fs::read(dir.join("secret")).unwrap(), b"secret", "{name}");
    assert_eq!(fs::metadata(dir.join("secret")).unwrap().nlink(), 1, "{name}");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "{name}");
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn tar() {
    each("archive_tar", |path| {
        confined(path, |root| {
            let options = Options::default();
            let writer = Writer::new(root, Path::new("/opt"), &options).unwrap();
            if let Ok(stream) = decompress(File::open(path).unwrap()) {
                let _ = unpack_tar(stream.take(LIMIT), writer);
            }
        });
    });
}

#[test]
fn zip() {
    each("archive_zip", |path| {
        confined(path, |root| {
            let options = Options::default();
            let writer = Writer::new(root, Path::new("/opt"), &options).unwrap();
            let _ = unpack_zip(File::open(path).unwrap(), writer);
        });
    });
}

#[test]
fn deb() {
    each("archive_deb", |path| {
        if let Ok(deb) = Deb::open(path) {
            let _ = deb.control();
            if let Ok(data) = deb.data() {
                let _ = io::copy(&mut data.take(LIMIT), &mut io::sink());
            }
        }
    });
}

/// Parses each file as both a package and an index, like the fuzz target.
#[test]
fn apk() {
    each("apk", |path| {
        if let Ok(apk) = Apk::open(path) {
            if let Ok(data) = apk.data() {
                let _ = io::copy(&mut data.take(LIMIT), &mut io::sink());
            }
        }
        let bytes = fs::read(path).unwrap();
        let keys = Keys::shipped("x86_64");
        assert!(index::read(&bytes, Some(&keys)).is_err(), "{}", path.display());
        let _ = index::read(&bytes, None);
    });
}
