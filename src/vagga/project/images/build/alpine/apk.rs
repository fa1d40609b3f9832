//! Reads and verifies apk v2 package files. A package consists of three gzip streams: signature, control and
//! data (see apk-package(5)).
//!
//! The repository's signed package index contains the digest of the control section, and the control section
//! contains the digest of the data section. A package that matches both digests is therefore authenticated by
//! the index signature.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use vagga_base::archive::decompress;
use vagga_base::fetch::digest::sha256_of_open;

use super::index;
use super::keys::{ApkKeyring, ApkSignatureError, ApkSignatureFile};
use super::package::{self, ApkIndexPackage};
use super::segment::{self, MAX_CONTROL_BYTES, PositionTrackingReader, invalid_data};

/// An open Alpine package (`.apk`) file.
#[derive(Debug)]
pub struct ApkPackageFile {
    file: File,
    signatures: Vec<ApkSignatureFile>,
    /// The compressed control section, exactly as stored in the file.
    control: Vec<u8>,
    /// Byte offset of the data section in the file.
    data_offset: u64,
    file_size: u64,
    /// The contents of `.PKGINFO`.
    pkginfo: String,
}

impl ApkPackageFile {
    /// Opens a package and reads its signature and control sections.
    ///
    /// Fails if the file is corrupt, uses the apk v3 format or has no `.PKGINFO`.
    pub fn open(path: &Path) -> io::Result<ApkPackageFile> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let mut input = PositionTrackingReader::new(BufReader::with_capacity(1 << 15, file.try_clone()?));
        let mut part = segment::read_segment(&mut input, MAX_CONTROL_BYTES)?;
        let signatures = index::signatures(&part)?;
        let mut control_offset = 0;
        if !signatures.is_empty() {
            control_offset = input.position;
            part = segment::read_segment(&mut input, MAX_CONTROL_BYTES)?;
        }
        let data_offset = input.position;
        let length = usize::try_from(data_offset - control_offset)
            .map_err(|_| invalid_data("its control section is too large to be valid"))?;
        let mut control = vec![0; length];
        file.read_exact_at(&mut control, control_offset)?;
        let members = segment::read_tar_files(&part)?;
        let info = members
            .iter()
            .find(|(name, _)| name == ".PKGINFO")
            .map(|(_, bytes)| String::from_utf8_lossy(bytes).into_owned())
            .ok_or_else(|| {
                invalid_data("the package has no .PKGINFO metadata file, so it is not a valid apk package")
            })?;
        Ok(ApkPackageFile {
            file,
            signatures,
            control,
            data_offset,
            file_size: size,
            pkginfo: info,
        })
    }

    /// Returns the value of `key` in the package's `.PKGINFO`, or an empty string if the key is missing.
    pub fn pkginfo_value(&self, key: &str) -> &str {
        package::pkginfo_value(&self.pkginfo, key)
    }

    /// Verifies that the whole package file matches `package`, its entry in the repository index. The file
    /// need not be signed. If it has a signature from one of `keys`, that signature must be valid.
    pub fn verify(&self, package: &ApkIndexPackage, keys: &ApkKeyring) -> io::Result<()> {
        if !package.checksum.matches(&self.control) {
            return Err(invalid_data(
                "the checksum of its control section does not match the index",
            ));
        }
        let (name, version) = (self.pkginfo_value("pkgname"), self.pkginfo_value("pkgver"));
        if (name, version) != (&package.name, &package.version) {
            return Err(invalid_data(&format!(
                "its .PKGINFO describes {name} {version}, which is not the requested package"
            )));
        }
        if let Err(error @ ApkSignatureError::Invalid(_)) = keys.verify(&self.signatures, &self.control) {
            return Err(invalid_data(&error.to_string()));
        }
        let expected_hash = self.pkginfo_value("datahash");
        if expected_hash.is_empty() {
            return Err(invalid_data(
                "its control section has no data checksum (datahash)",
            ));
        }
        if !sha256_of_open(&mut self.raw_data()?)?.eq_ignore_ascii_case(expected_hash) {
            return Err(invalid_data(
                "its data does not match the checksum in its control section",
            ));
        }
        Ok(())
    }

    /// Returns a reader for the compressed data section. It reads from the same file descriptor that `verify`
    /// checked, so replacing the file on disk has no effect.
    fn raw_data(&self) -> io::Result<FileOffsetReader> {
        Ok(FileOffsetReader {
            file: self.file.try_clone()?,
            position: self.data_offset,
        })
    }

    /// Returns the decompressed tar stream that contains the package's files.
    pub fn data(&self) -> io::Result<Box<dyn Read>> {
        if self.data_offset == self.file_size {
            Ok(Box::new(io::empty()))
        } else {
            decompress(self.raw_data()?)
        }
    }
}

/// Reads a file from a given offset to its end, independently of the descriptor's shared file offset.
struct FileOffsetReader {
    file: File,
    position: u64,
}

impl Read for FileOffsetReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read_at(buf, self.position)?;
        self.position += n as u64;
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustc_serialize::hex::ToHex;
    use sha2::{Digest, Sha256};

    use super::super::digest::ApkChecksum;
    use super::super::segment::tests::build_segment;
    use super::*;

    fn package(checksum: ApkChecksum) -> ApkIndexPackage {
        let lines = [format!("C:{}", checksum.as_str()), "P:a".into(), "V:1".into()];
        ApkIndexPackage::parse(lines.iter().map(String::as_str)).unwrap()
    }

    #[test]
    fn accepts_only_package_that_matches_index() {
        let dir = std::env::temp_dir().join(format!("vagga-apk-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let write = |name: &str, parts: &[&[u8]]| {
            fs::write(dir.join(name), parts.concat()).unwrap();
            ApkPackageFile::open(&dir.join(name))
        };
        let data = build_segment(&[("usr/bin/a", b"a")]);
        let hash = Sha256::digest(&data).as_slice().to_hex();
        let info = format!("pkgname = a\npkgver = 1\ndatahash = {hash}\n");
        let control = build_segment(&[(".PKGINFO", info.as_bytes()), (".post-install", b"#!/bin/sh\n")]);
        let signature = build_segment(&[(".SIGN.RSA.k", b"s")]);
        let apk = write("good", &[&signature, &control, &data]).unwrap();
        let index_entry = package(ApkChecksum::sha1(&control));
        apk.verify(&index_entry, &ApkKeyring::default()).unwrap();
        let mut plain = Vec::new();
        apk.data().unwrap().read_to_end(&mut plain).unwrap();
        assert!(plain.starts_with(b"usr/bin/a"));
        write("unsigned", &[&control, &data])
            .unwrap()
            .verify(&index_entry, &ApkKeyring::default())
            .unwrap();
        let assert_rejected = |apk: ApkPackageFile, expected: &str| {
            let error = apk
                .verify(&index_entry, &ApkKeyring::default())
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        };
        assert_rejected(
            write("cut", &[&control, &data[..data.len() - 1]]).unwrap(),
            "data does not match",
        );
        assert_rejected(
            write("more", &[&control, &data, b"x"]).unwrap(),
            "data does not match",
        );
        assert_rejected(
            write(
                "other",
                &[&build_segment(&[(".PKGINFO", b"pkgname = a\n")]), &data],
            )
            .unwrap(),
            "control section does not match",
        );
        assert!(write("no-info", &[&build_segment(&[("x", b"")]), &data]).is_err());
        assert!(write("short", &[&control[..9]]).is_err());
        assert!(
            write("v3", &[b"ADBd...."])
                .unwrap_err()
                .to_string()
                .contains("apk v3")
        );
        fs::remove_dir_all(&dir).unwrap();
    }
}
