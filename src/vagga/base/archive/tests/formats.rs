//! Tests of tar format variants (pax records, sparse files, unusual entry types) and of input that is not a
//! tar archive.

use std::io::Read;

use super::*;

/// Builds a pax archive that contains a single file.
fn build_pax_archive(records: &[(&str, &[u8])], name: &str, content: &[u8]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    builder.append_pax_extensions(records.iter().copied()).unwrap();
    let mut header = Header::new_ustar();
    header.set_path(name).unwrap();
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    header.set_cksum();
    builder.append(&header, content).unwrap();
    builder.into_inner().unwrap()
}

#[test]
fn unpacks_pax_sparse_files() {
    let temp = UnpackTestDir::new();
    let records: [(&str, &[u8]); 4] = [
        ("GNU.sparse.major", b"1"),
        ("GNU.sparse.minor", b"0"),
        ("GNU.sparse.name", b"dir/sparse"),
        ("GNU.sparse.realsize", b"2097156"),
    ];
    let mut content = b"1\n2097152\n3\n".to_vec();
    content.resize(512, 0);
    content.extend(b"end");
    let data = build_pax_archive(&records, "dir/GNUSparseFile.1/sparse", &content);
    temp.unpack(&data, "/", &ArchiveUnpackOptions::default()).unwrap();
    let mut expected = vec![0; 2 << 20];
    expected.extend(b"end\0");
    assert!(fs::read(temp.root().join("dir/sparse")).unwrap() == expected);
    assert!(fs::metadata(temp.root().join("dir/sparse")).unwrap().blocks() < 1024);
    let error = temp
        .unpack(
            &build_pax_archive(&records[2..], "x", b"abc"),
            "/",
            &ArchiveUnpackOptions::default(),
        )
        .unwrap_err();
    assert!(error.0.contains("sparse"), "{error}");
}

#[test]
fn rejects_impossible_sparse_file_size() {
    let temp = UnpackTestDir::new();
    let records: [(&str, &[u8]); 3] = [
        ("GNU.sparse.major", b"1"),
        ("GNU.sparse.name", b"huge"),
        ("GNU.sparse.realsize", b"9223372036854775807"),
    ];
    let mut content = b"0\n".to_vec();
    content.resize(512, 0);
    let error = temp
        .unpack(
            &build_pax_archive(&records, "x", &content),
            "/",
            &ArchiveUnpackOptions::default(),
        )
        .unwrap_err();
    assert!(error.0.contains("huge"), "{error}");
}

#[test]
fn pax_records_may_contain_line_breaks() {
    let temp = UnpackTestDir::new();
    let records: [(&str, &[u8]); 4] = [
        ("SCHILY.acl.default", b"user::rwx\nuser:33:rwx\n\n9 size=1\n"),
        ("path", "résumé\n.pdf".as_bytes()),
        ("SCHILY.xattr.user.digest", b"\n\0\n"),
        ("size", b"3"),
    ];
    let mut archive = build_pax_archive(&records, "f", b"abcdef");
    let options = ArchiveUnpackOptions::default();
    temp.unpack(&archive, "/", &options).unwrap();
    assert_eq!(std::fs::read(temp.root().join("résumé\n.pdf")).unwrap(), b"abc");
    let root = ConfinedRootDir::open(temp.root()).unwrap();
    if let Ok(Some(value)) = root.get_xattr("résumé\n.pdf", "user.digest".as_ref()) {
        assert_eq!(value, b"\n\0\n");
    }
    // The first record is now longer than it declares.
    archive[512] = b'1';
    let error = temp.unpack(&archive, "/", &options).unwrap_err();
    assert!(error.0.contains("malformed pax record"), "{error}");
}

#[test]
fn restores_only_permitted_xattrs() {
    let temp = UnpackTestDir::new();
    let records: [(&str, &[u8]); 2] = [
        ("SCHILY.xattr.user.color", b"blue"),
        ("SCHILY.xattr.trusted.x", b"no"),
    ];
    temp.unpack(
        &build_pax_archive(&records, "f", b"x"),
        "/",
        &ArchiveUnpackOptions::default(),
    )
    .unwrap();
    let root = ConfinedRootDir::open(temp.root()).unwrap();
    // The filesystem of the temporary directory may not support extended attributes.
    if let Ok(value) = root.get_xattr("f", "user.color".as_ref()) {
        assert!(matches!(value.as_deref(), Some(b"blue") | None));
    }
    assert_eq!(root.get_xattr("f", "trusted.x".as_ref()).ok().flatten(), None);
}

#[test]
fn accepts_non_utf8_file_names() {
    use std::os::unix::ffi::OsStrExt;
    let temp = UnpackTestDir::new();
    let mut header = Header::new_gnu();
    header.as_mut_bytes()[..3].copy_from_slice(b"a\xff\n");
    header.set_size(0);
    header.set_mode(0o600);
    header.set_cksum();
    let mut builder = Builder::new(Vec::new());
    builder.append(&header, &b""[..]).unwrap();
    temp.unpack(
        &builder.into_inner().unwrap(),
        "/",
        &ArchiveUnpackOptions::default(),
    )
    .unwrap();
    let name = std::ffi::OsStr::from_bytes(b"a\xff\n");
    assert!(temp.root().join(name).is_file());
}

#[test]
fn skips_volume_labels_and_rejects_multi_volume_archives() {
    let temp = UnpackTestDir::new();
    let archive_with_type = |kind: u8| {
        build_tar(&[
            ("label", EntryType::new(kind), "", b""),
            ("a/", EntryType::Directory, "", b""),
        ])
    };
    temp.unpack(&archive_with_type(b'V'), "/", &ArchiveUnpackOptions::default())
        .unwrap();
    assert!(!temp.root().join("label").exists() && temp.root().join("a").is_dir());
    let error = temp
        .unpack(&archive_with_type(b'M'), "/", &ArchiveUnpackOptions::default())
        .unwrap_err();
    assert!(error.0.contains("volume"), "{error}");
}

#[test]
fn reports_input_that_is_not_tar() {
    let temp = UnpackTestDir::new();
    for (data, expected) in [
        (&b"<html>Sorry</html>"[..], "unsupported compression"),
        (&[b'x'; 2000][..], "unsupported compression"),
        (b"PK\x03\x04 and so on", "zip"),
    ] {
        let error = temp
            .unpack(data, "/", &ArchiveUnpackOptions::default())
            .unwrap_err();
        assert!(error.0.contains(expected), "{error}");
    }
    let summary = temp.unpack(b"", "/", &ArchiveUnpackOptions::default()).unwrap();
    assert_eq!(summary.entries, 0);
}

#[test]
fn truncated_archives_are_errors() {
    let temp = UnpackTestDir::new();
    let plain = build_tar(&[("a", FILE, "", &[7; 3000]), ("b", FILE, "", b"x")]);
    for length in [513, 1000, 3583, 3584 + 100] {
        let error = temp.unpack(&plain[..length], "/", &ArchiveUnpackOptions::default());
        assert!(error.is_err(), "{length}");
    }
    for (name, data) in compress_in_all_formats(&plain) {
        let cut = data.len() / 2;
        assert!(
            temp.unpack(&data[..cut], "/", &ArchiveUnpackOptions::default())
                .is_err(),
            "{name}"
        );
    }
}

/// Memory use must stay small regardless of the unpacked size.
#[test]
fn large_files_are_streamed() {
    let temp = UnpackTestDir::new();
    let mut header = Header::new_gnu();
    header.set_path("zeros").unwrap();
    header.set_size(300 << 20);
    header.set_mode(0o644);
    header.set_cksum();
    let stream = Cursor::new(header.as_bytes().to_vec()).chain(std::io::repeat(0).take((300 << 20) + 1024));
    let root = ConfinedRootDir::open(temp.root()).unwrap();
    let options = ArchiveUnpackOptions::default();
    let writer = ArchiveEntryWriter::new(&root, Path::new("/"), &options).unwrap();
    unpack_tar(stream, writer).unwrap();
    let meta = fs::metadata(temp.root().join("zeros")).unwrap();
    assert_eq!(meta.len(), 300 << 20);
    assert!(meta.blocks() < 1024);
}
