//! Reads and verifies apk v2 package files. A package consists of three gzip streams: signature, control and
//! data (see apk-package(5)).
//!
//! The signed index contains the digest of the control section, which contains the digest of the data. A
//! package that matches both digests is therefore authenticated by the index signature.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::digest;
use super::index;
use super::keys::{Keys, Refusal, Signature};
use super::package::{self, Package};
use super::segment::{self, invalid, Counter, MAX_CONTROL};
use crate::vagga::archive::decompress;

/// An open Alpine package (`.apk`) file.
#[derive(Debug)]
pub struct Apk {
    file: File,
    signatures: Vec<Signature>,
    /// The compressed control section, exactly as stored in the file.
    control: Vec<u8>,
    /// Byte offset of the data section in the file.
    data: u64,
    size: u64,
    /// The contents of `.PKGINFO`.
    info: String,
}

impl Apk {
    /// Opens a package and reads its signature and control sections.
    ///
    /// Fails if the file is corrupt, uses the apk v3 format or has no `.PKGINFO`.
    pub fn open(path: &Path) -> io::Result<Apk> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let mut input = Counter::new(BufReader::with_capacity(1 << 15, file.try_clone()?));
        let mut part = segment::one(&mut input, MAX_CONTROL)?;
        let signatures = index::signatures(&part)?;
        let mut begin = 0;
        if !signatures.is_empty() {
            begin = input.position;
            part = segment::one(&mut input, MAX_CONTROL)?;
        }
        let data = input.position;
        let length = usize::try_from(data - begin)
            .map_err(|_| invalid("its control section is too large to be valid"))?;
        let mut control = vec![0; length];
        file.read_exact_at(&mut control, begin)?;
        let members = segment::files(&part)?;
        let info = members
            .iter()
            .find(|(name, _)| name == ".PKGINFO")
            .map(|(_, bytes)| String::from_utf8_lossy(bytes).into_owned())
            .ok_or_else(|| {
                invalid("the package has no .PKGINFO metadata file, so it is not a valid apk package")
            })?;
        Ok(Apk {
            file,
            signatures,
            control,
            data,
            size,
            info,
        })
    }

    /// Returns the value of `key` in the package's `.PKGINFO`, or an empty string if the key is missing.
    pub fn info(&self, key: &str) -> &str {
        package::info(&self.info, key)
    }

    /// Verifies that the whole file matches the index entry `package`. A signature is optional, but any
    /// signature by one of `keys` must be valid.
    pub fn verify(&self, package: &Package, keys: &Keys) -> io::Result<()> {
        if !package.checksum.fits(&self.control) {
            return Err(invalid(
                "the checksum of its control section does not match the index",
            ));
        }
        let (name, version) = (self.info("pkgname"), self.info("pkgver"));
        if (name, version) != (&package.name, &package.version) {
            return Err(invalid(&format!(
                "its .PKGINFO describes {name} {version}, which is not the requested package"
            )));
        }
        if let Err(refusal @ Refusal::Bad(_)) = keys.verify(&self.signatures, &self.control) {
            return Err(invalid(&refusal.to_string()));
        }
        let wanted = self.info("datahash");
        if wanted.is_empty() {
            return Err(invalid("its control section has no data checksum (datahash)"));
        }
        if !digest::sha256_hex(self.raw_data()?)?.eq_ignore_ascii_case(wanted) {
            return Err(invalid(
                "its data does not match the checksum in its control section",
            ));
        }
        Ok(())
    }

    /// Returns a reader for the compressed data section. It uses the file descriptor that was verified, so
    /// replacing the file on disk has no effect.
    fn raw_data(&self) -> io::Result<Span> {
        Ok(Span {
            file: self.file.try_clone()?,
            position: self.data,
        })
    }

    /// Returns the decompressed tar stream that contains the package's files.
    pub fn data(&self) -> io::Result<Box<dyn Read>> {
        match self.data == self.size {
            true => Ok(Box::new(io::empty())),
            false => decompress(self.raw_data()?),
        }
    }
}

/// Reads a file from a given offset to its end, independently of the descriptor's shared file offset.
struct Span {
    file: File,
    position: u64,
}

impl Read for Span {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read_at(buf, self.position)?;
        self.position += n as u64;
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use super::super::digest::Checksum;
    use super::super::segment::tests::part;
    use super::*;
    use rustc_serialize::hex::ToHex;
    use sha2::{Digest, Sha256};
    use std::fs;

    fn package(checksum: Checksum) -> Package {
        let lines = [format!("C:{}", checksum.as_str()), "P:a".into(), "V:1".into()];
        Package::parse(lines.iter().map(String::as_str)).unwrap()
    }

    #[test]
    fn only_what_the_index_means() {
        let dir = std::env::temp_dir().join(format!("vagga-apk-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let write = |name: &str, parts: &[&[u8]]| {
            fs::write(dir.join(name), parts.concat()).unwrap();
            Apk::open(&dir.join(name))
        };
        let data = part(&[("usr/bin/a", b"a")]);
        let hash = Sha256::digest(&data).as_slice().to_hex();
        let info = format!("pkgname = a\npkgver = 1\ndatahash = {hash}\n");
        let control = part(&[(".PKGINFO", info.as_bytes()), (".post-install", b"#!/bin/sh\n")]);
        let signature = part(&[(".SIGN.RSA.k", b"s")]);
        let apk = write("good", &[&signature, &control, &data]).unwrap();
        let wanted = package(Checksum::sha1(&control));
        apk.verify(&wanted, &Keys::default()).unwrap();
        let mut plain = Vec::new();
        apk.data().unwrap().read_to_end(&mut plain).unwrap();
        assert!(plain.starts_with(b"usr/bin/a"));
        write("unsigned", &[&control, &data])
            .unwrap()
            .verify(&wanted, &Keys::default())
            .unwrap();
        let refused = |apk: Apk, why: &str| {
            let error = apk.verify(&wanted, &Keys::default()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        };
        refused(
            write("cut", &[&control, &data[..data.len() - 1]]).unwrap(),
            "data does not match",
        );
        refused(
            write("more", &[&control, &data, b"x"]).unwrap(),
            "data does not match",
        );
        refused(
            write("other", &[&part(&[(".PKGINFO", b"pkgname = a\n")]), &data]).unwrap(),
            "control section does not match",
        );
        assert!(write("no-info", &[&part(&[("x", b"")]), &data]).is_err());
        assert!(write("short", &[&control[..9]]).is_err());
        assert!(write("v3", &[b"ADBd...."])
            .unwrap_err()
            .to_string()
            .contains("apk v3"));
        fs::remove_dir_all(&dir).unwrap();
    }
}
