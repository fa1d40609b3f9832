//! Parses `Packages` indexes, which list the binary packages of one component and architecture. Only the
//! fields needed for bootstrapping are stored.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::ops::Range;
use std::path::Path;

use vagga_base::archive;

use super::deb822;

/// The index fields that the parser stores. All other fields are skipped.
const STORED_FIELDS: [&str; 13] = [
    "Package",
    "Version",
    "Architecture",
    "Essential",
    "Priority",
    "Depends",
    "Pre-Depends",
    "Provides",
    "Conflicts",
    "Breaks",
    "Filename",
    "Size",
    "SHA256",
];

/// The `Priority` field of a Debian package, from most to least important.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DebianPackagePriority {
    Required,
    Important,
    Standard,
    Optional,
}

/// The metadata of one Debian package. Each string is stored as a byte range in a text buffer that all
/// packages of the `DebianPackageIndex` share.
#[derive(Debug, Clone)]
struct DebianPackageRecord {
    text: [Range<u32>; 9],
    sha256: Range<u32>,
    size: u64,
    priority: DebianPackagePriority,
    essential: bool,
    /// Identifies the repository whose `Packages` file lists this package. It is the number that was passed
    /// to `DebianPackageIndex::read`.
    archive: u16,
}

/// The position of each string field in `DebianPackageRecord::text`.
#[derive(Clone, Copy)]
enum DebianPackageRecordField {
    Name,
    Version,
    Arch,
    Depends,
    PreDepends,
    Provides,
    Conflicts,
    Breaks,
    Filename,
}

/// The combined packages from one or more Debian `Packages` files.
#[derive(Debug, Default)]
pub struct DebianPackageIndex {
    text: String,
    records: Vec<DebianPackageRecord>,
}

/// A borrowed view of one package in a `DebianPackageIndex`.
#[derive(Clone, Copy)]
pub struct DebianPackageRef<'a> {
    index: &'a DebianPackageIndex,
    record: &'a DebianPackageRecord,
}

impl DebianPackageIndex {
    /// Adds the packages from an uncompressed `Packages` stream. `archive` is a number of the caller's choice
    /// that identifies the repository from which the stream came.
    ///
    /// Fails if the text is malformed, or if a package lacks a name, version, file name, size or SHA-256
    /// digest.
    pub fn read(&mut self, input: impl BufRead, archive: u16) -> Result<(), String> {
        let mut reader = deb822::Deb822Reader::new(input);
        let mut stanza = deb822::Deb822Stanza::default();
        while reader
            .next(&STORED_FIELDS, &mut stanza)
            .map_err(|e| e.to_string())?
        {
            self.add(&stanza, archive)?;
        }
        Ok(())
    }

    /// Returns the number of packages.
    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// Iterates over all packages in the order in which they were read.
    pub fn iter(&self) -> impl Iterator<Item = DebianPackageRef<'_>> {
        self.records
            .iter()
            .map(|record| DebianPackageRef { index: self, record })
    }

    fn add(&mut self, stanza: &deb822::Deb822Stanza, archive: u16) -> Result<(), String> {
        let get = |name: &str| stanza.get(name).unwrap_or_default();
        let name = get("Package");
        let required = |field: &str| match get(field) {
            "" => Err(format!("package {name:?} has no {field} field")),
            value => Ok(value),
        };
        let (version, filename) = (required("Version")?, required("Filename")?);
        let size = required("Size")?
            .parse()
            .map_err(|_| format!("package {name:?} has an invalid Size field"))?;
        let sha256 = required("SHA256")?;
        if name.is_empty() || sha256.len() != 64 || !sha256.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(format!("package {name:?} has an invalid name or SHA256 field"));
        }
        if filename.starts_with('/') || filename.split('/').any(|c| c == "..") {
            return Err(format!("package {name:?} has an invalid Filename {filename:?}"));
        }
        let fields = [
            name,
            version,
            get("Architecture"),
            get("Depends"),
            get("Pre-Depends"),
            get("Provides"),
            get("Conflicts"),
            get("Breaks"),
            filename,
        ];
        let priority = match get("Priority") {
            "required" => DebianPackagePriority::Required,
            "important" => DebianPackagePriority::Important,
            "standard" => DebianPackagePriority::Standard,
            _ => DebianPackagePriority::Optional,
        };
        let sha256 = self.intern(sha256)?;
        let mut text: [Range<u32>; 9] = Default::default();
        for (slot, field) in text.iter_mut().zip(fields) {
            *slot = self.intern(field)?;
        }
        let essential = get("Essential") == "yes";
        self.records.push(DebianPackageRecord {
            text,
            sha256,
            size,
            priority,
            essential,
            archive,
        });
        Ok(())
    }

    fn intern(&mut self, text: &str) -> Result<Range<u32>, String> {
        let start = self.text.len();
        self.text.push_str(text);
        let to_offset = |n: usize| {
            u32::try_from(n).map_err(|_| {
                "the package indexes together exceed 4 GiB of text, so the mirror is probably \
                 broken"
                    .to_string()
            })
        };
        Ok(to_offset(start)?..to_offset(self.text.len())?)
    }
}

impl<'a> DebianPackageRef<'a> {
    fn text_at(&self, range: &Range<u32>) -> &'a str {
        self.index
            .text
            .get(range.start as usize..range.end as usize)
            .unwrap_or_default()
    }

    fn field(&self, field: DebianPackageRecordField) -> &'a str {
        self.record
            .text
            .get(field as usize)
            .map_or("", |r| self.text_at(r))
    }

    pub fn name(&self) -> &'a str {
        self.field(DebianPackageRecordField::Name)
    }
    pub fn version(&self) -> &'a str {
        self.field(DebianPackageRecordField::Version)
    }
    pub fn arch(&self) -> &'a str {
        self.field(DebianPackageRecordField::Arch)
    }
    pub fn depends(&self) -> &'a str {
        self.field(DebianPackageRecordField::Depends)
    }
    pub fn pre_depends(&self) -> &'a str {
        self.field(DebianPackageRecordField::PreDepends)
    }
    pub fn provides(&self) -> &'a str {
        self.field(DebianPackageRecordField::Provides)
    }
    pub fn conflicts(&self) -> &'a str {
        self.field(DebianPackageRecordField::Conflicts)
    }
    pub fn breaks(&self) -> &'a str {
        self.field(DebianPackageRecordField::Breaks)
    }
    /// Returns the path of the package file, relative to the archive's base URL.
    pub fn filename(&self) -> &'a str {
        self.field(DebianPackageRecordField::Filename)
    }
    /// Returns the SHA-256 digest of the package file as hex, in either case.
    pub fn sha256(&self) -> &'a str {
        self.text_at(&self.record.sha256)
    }
    /// Returns the size of the `.deb` file in bytes.
    pub fn size(&self) -> u64 {
        self.record.size
    }
    pub fn priority(&self) -> DebianPackagePriority {
        self.record.priority
    }
    pub fn essential(&self) -> bool {
        self.record.essential
    }
    pub fn archive(&self) -> u16 {
        self.record.archive
    }
}

/// Opens and decompresses an index file. The compression (xz, gzip, zstd or none) is detected from the magic
/// bytes.
pub fn open(path: &Path) -> io::Result<impl BufRead + use<>> {
    let stream = archive::decompress(File::open(path)?)?;
    Ok(BufReader::with_capacity(1 << 16, stream))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds an index from `(name, version, extra lines)` tuples. The resolver's tests also use this helper.
    pub fn index(packages: &[(&str, &str, &str)]) -> DebianPackageIndex {
        let mut text = String::new();
        for (name, version, extra) in packages {
            text.push_str(&format!(
                "Package: {name}\nVersion: {version}\nArchitecture: amd64\nFilename: pool/{name}_{version}.deb\n\
                 Size: 10\nSHA256: {}\n{extra}\n\n",
                "0".repeat(64)
            ));
        }
        let mut index = DebianPackageIndex::default();
        index.read(text.as_bytes(), 0).unwrap();
        index
    }

    #[test]
    fn stores_fields_needed_for_bootstrap() {
        let i = index(&[
            ("a", "1", "Essential: yes\nPriority: required\nDepends: b"),
            ("b", "2", "Provides: c"),
        ]);
        let all: Vec<_> = i.iter().collect();
        assert_eq!(all.len(), 2);
        assert!(all[0].essential());
        assert_eq!(all[0].priority(), DebianPackagePriority::Required);
        assert_eq!(all[0].depends(), "b");
        assert_eq!(all[1].provides(), "c");
        assert_eq!(all[1].filename(), "pool/b_2.deb");
        assert_eq!(all[1].priority(), DebianPackagePriority::Optional);
    }

    #[test]
    fn rejects_incomplete_packages() {
        for text in [
            "Package: a\n",
            "Package: a\nVersion: 1\nFilename: x\nSize: a\nSHA256: 0\n",
            "Package: a\nVersion: 1\nFilename: ../x\nSize: 1\nSHA256: \
             0000000000000000000000000000000000000000000000000000000000000000\n",
        ] {
            assert!(
                DebianPackageIndex::default().read(text.as_bytes(), 0).is_err(),
                "{text}"
            );
        }
    }

    #[test]
    fn detects_compression_from_magic_bytes() {
        use std::io::{Read, Write};
        let dir = std::env::temp_dir().join(format!("vagga-packages-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let plain = b"Package: a\n".to_vec();
        let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gz.write_all(&plain).unwrap();
        let mut xz = liblzma::write::XzEncoder::new(Vec::new(), 1);
        xz.write_all(&plain).unwrap();
        let all = [
            plain.clone(),
            gz.finish().unwrap(),
            xz.finish().unwrap(),
            zstd::encode_all(&plain[..], 1).unwrap(),
        ];
        for bytes in all {
            let path = dir.join("Packages");
            std::fs::write(&path, bytes).unwrap();
            let mut text = Vec::new();
            open(&path).unwrap().read_to_end(&mut text).unwrap();
            assert_eq!(text, plain);
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
