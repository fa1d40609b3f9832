//! Replays the corpora of the archive fuzz targets. No input may cause a panic or a write outside the target
//! directory.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use vagga_base::archive::{ArchiveEntryWriter, ArchiveUnpackOptions, decompress, unpack_tar, unpack_zip};
use vagga_project::images::build::alpine::apk::ApkPackageFile;
use vagga_project::images::build::alpine::index as apk_index;
use vagga_project::images::build::alpine::keys::ApkKeyring;
use vagga_project::images::build::debian::deb::DebPackageFile;

/// Maximum number of decompressed bytes to read. Matches the fuzz targets.
const MAX_UNPACKED_BYTES: u64 = 4 << 20;

/// Calls `replay` for every file in the corpus of the fuzz target `target`.
fn for_each_corpus_file(target: &str, mut replay: impl FnMut(&Path)) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/corpus")
        .join(target);
    let mut files: Vec<PathBuf> = fs::read_dir(&dir).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty(), "{}", dir.display());
    files.iter().for_each(|path| replay(path));
}

/// Calls `unpack` with a temporary root directory and asserts that nothing was written outside the root.
fn with_confined_root(name: &Path, unpack: impl FnOnce(&ConfinedRootDir)) {
    // Include the corpus name in the name of the temporary directory. Different corpora have files with the
    // same name, and their tests run in parallel.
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
    unpack(&ConfinedRootDir::open(dir.join("root")).unwrap());
    assert_eq!(fs::read(dir.join("secret")).unwrap(), b"secret", "{name}");
    assert_eq!(fs::metadata(dir.join("secret")).unwrap().nlink(), 1, "{name}");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2, "{name}");
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn replays_tar_corpus() {
    for_each_corpus_file("archive_tar", |path| {
        with_confined_root(path, |root| {
            let options = ArchiveUnpackOptions::default();
            let writer = ArchiveEntryWriter::new(root, Path::new("/opt"), &options).unwrap();
            if let Ok(stream) = decompress(File::open(path).unwrap()) {
                let _ = unpack_tar(stream.take(MAX_UNPACKED_BYTES), writer);
            }
        });
    });
}

#[test]
fn replays_zip_corpus() {
    for_each_corpus_file("archive_zip", |path| {
        with_confined_root(path, |root| {
            let options = ArchiveUnpackOptions::default();
            let writer = ArchiveEntryWriter::new(root, Path::new("/opt"), &options).unwrap();
            let _ = unpack_zip(File::open(path).unwrap(), writer);
        });
    });
}

#[test]
fn replays_deb_corpus() {
    for_each_corpus_file("archive_deb", |path| {
        if let Ok(deb) = DebPackageFile::open(path) {
            let _ = deb.control();
            if let Ok(data) = deb.data() {
                let _ = io::copy(&mut data.take(MAX_UNPACKED_BYTES), &mut io::sink());
            }
        }
    });
}

/// Parses each file in the fuzz corpus both as an Alpine package (APK) and as a package index, as the fuzz
/// target does.
#[test]
fn replays_apk_corpus() {
    for_each_corpus_file("apk", |path| {
        if let Ok(apk) = ApkPackageFile::open(path)
            && let Ok(data) = apk.data()
        {
            let _ = io::copy(&mut data.take(MAX_UNPACKED_BYTES), &mut io::sink());
        }
        let bytes = fs::read(path).unwrap();
        let keys = ApkKeyring::bundled("x86_64");
        assert!(
            apk_index::read(&bytes, Some(&keys)).is_err(),
            "{}",
            path.display()
        );
        let _ = apk_index::read(&bytes, None);
    });
}
