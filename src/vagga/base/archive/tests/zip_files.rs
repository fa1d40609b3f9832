//! Tests of zip extraction.

use std::io::{Read, Seek};

use super::*;

fn build_zip(items: &[(&str, u32, &[u8])]) -> fs::File {
    let n = NEXT_TEMP_ID.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("vagga-zip-{}-{n}", std::process::id()));
    let file = fs::File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(&path)
        .unwrap();
    fs::remove_file(&path).unwrap();
    let mut writer = ::zip::ZipWriter::new(file);
    for (name, mode, content) in items {
        let options = ::zip::write::SimpleFileOptions::default().unix_permissions(*mode);
        if mode & 0o170000 == 0o120000 {
            writer
                .add_symlink(*name, std::str::from_utf8(content).unwrap(), options)
                .unwrap();
        } else {
            writer.start_file(*name, options).unwrap();
            writer.write_all(content).unwrap();
        }
    }
    writer.finish().unwrap()
}

#[test]
fn unpacks_modes_symlinks_and_subdir() {
    let temp = UnpackTestDir::new();
    let root = ConfinedRootDir::open(temp.root()).unwrap();
    let file = build_zip(&[
        ("dir/run", 0o755, b"#!"),
        ("dir/link", 0o120777, b"run"),
        ("other", 0o644, b"x"),
    ]);
    let options = ArchiveUnpackOptions {
        subdir: "dir".into(),
        ..ArchiveUnpackOptions::default()
    };
    unpack_zip(
        file.try_clone().unwrap(),
        ArchiveEntryWriter::new(&root, Path::new("/z"), &options).unwrap(),
    )
    .unwrap();
    assert_eq!(
        fs::metadata(temp.root().join("z/run"))
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o755
    );
    assert_eq!(
        fs::read_link(temp.root().join("z/link")).unwrap(),
        Path::new("run")
    );
    assert!(!temp.root().join("z/other").exists());
    let evil = build_zip(&[("../evil", 0o644, b"x")]);
    let options = ArchiveUnpackOptions::default();
    assert!(
        unpack_zip(
            evil,
            ArchiveEntryWriter::new(&root, Path::new("/"), &options).unwrap()
        )
        .is_err()
    );
    assert!(temp.is_untouched_outside_root());
}

fn unpack(temp: &UnpackTestDir, file: fs::File, subdir: &str) -> Result<ArchiveUnpackSummary, ArchiveError> {
    let root = ConfinedRootDir::open(temp.root()).unwrap();
    let options = ArchiveUnpackOptions {
        subdir: subdir.into(),
        ..ArchiveUnpackOptions::default()
    };
    unpack_zip(file, ArchiveEntryWriter::new(&root, Path::new("/"), &options)?)
}

/// Reads the whole zip file so that a test can corrupt its bytes.
fn read_bytes(mut file: fs::File) -> Vec<u8> {
    let mut data = Vec::new();
    file.rewind().unwrap();
    file.read_to_end(&mut data).unwrap();
    data
}

fn temp_file_with(data: &[u8]) -> fs::File {
    let mut file = build_zip(&[]);
    file.set_len(0).unwrap();
    file.rewind().unwrap();
    file.write_all(data).unwrap();
    file
}

#[test]
fn reports_encrypted_entry_by_name() {
    let mut data = read_bytes(build_zip(&[("secret", 0o644, b"x")]));
    for (signature, flags) in [(b"PK\x01\x02", 8), (b"PK\x03\x04", 6)] {
        let at = data.windows(4).position(|four| four == signature).unwrap();
        data[at + flags] |= 1;
    }
    let error = unpack(&UnpackTestDir::new(), temp_file_with(&data), "").unwrap_err();
    assert!(
        error.0.contains("secret") && error.0.contains("encrypted"),
        "{error}"
    );
}

#[test]
fn zip_symlinks_cannot_escape_destination() {
    let temp = UnpackTestDir::new();
    for target in ["..", "/", "../../../../../.."] {
        let file = build_zip(&[
            ("l", 0o120777, target.as_bytes()),
            ("l/evil", 0o644, b"x"),
            ("l/secret", 0o644, b"x"),
        ]);
        let _ = unpack(&temp, file, "");
        assert!(temp.is_untouched_outside_root(), "{target}");
    }
}

#[test]
fn reports_missing_subdir_and_invalid_zip() {
    let temp = UnpackTestDir::new();
    let error = unpack(&temp, build_zip(&[("a/b", 0o644, b"")]), "c").unwrap_err();
    assert!(error.0.contains("\"c\" not found in the archive"), "{error}");
    let error = unpack(&temp, temp_file_with(b"no zip file"), "").unwrap_err();
    assert!(error.0.contains("zip archive"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_zip_files_are_errors(at in 0usize..400, value: u8, cut in 0usize..50) {
        let mut data = read_bytes(build_zip(&[("a/b", 0o644, b"content"), ("../l", 0o120777, b".."), ("l", 0o120777, b"..")]));
        if let Some(byte) = data.get_mut(at) {
            *byte = value;
        }
        data.truncate(data.len().saturating_sub(cut));
        let temp = UnpackTestDir::new();
        let _ = unpack(&temp, temp_file_with(&data), "");
        prop_assert!(temp.is_untouched_outside_root());
    }
}

#[test]
fn converts_backslashes_only_in_windows_archives() {
    let temp = UnpackTestDir::new();
    let mut data = read_bytes(build_zip(&[("app\\conf\\main.ini", 0o644, b"x")]));
    // Locate the entry's central directory header. The upper byte of its "version made by" field identifies
    // the operating system that created the entry.
    let entry = data.windows(4).position(|w| w == b"PK\x01\x02").unwrap();
    let unpacked = |data: &[u8]| unpack(&temp, temp_file_with(data), "").unwrap();
    unpacked(&data);
    assert!(
        temp.root().join("app\\conf\\main.ini").exists(),
        "of Unix, where it is a name"
    );
    data[entry + 5] = 0;
    unpacked(&data);
    assert_eq!(fs::read(temp.root().join("app/conf/main.ini")).unwrap(), b"x");
}
