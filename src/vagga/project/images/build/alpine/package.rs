//! Parses Alpine package metadata from repository indexes (`APKINDEX`) and `.PKGINFO` files. This module does
//! no I/O.

use super::digest::ApkChecksum;

/// A package listed in the index of an Alpine repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApkIndexPackage {
    pub name: String,
    pub version: String,
    /// Checksum of the package's control section, which identifies the package.
    pub checksum: ApkChecksum,
    /// Size of the package file in bytes.
    pub size: u64,
}

impl ApkIndexPackage {
    /// Parses one package's paragraph of an `APKINDEX` file. Each line has the form `K:value`, where `K` is a
    /// one-letter field name.
    ///
    /// Fails if the name, version or checksum is missing or invalid.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Result<ApkIndexPackage, String> {
        let (mut name, mut version, mut checksum, mut size) = ("", "", "", 0);
        for line in lines {
            match split_field(line)? {
                ('P', value) => name = value,
                ('V', value) => version = value,
                ('C', value) => checksum = value,
                ('S', value) => size = value.parse().unwrap_or(0),
                _ => {}
            }
        }
        if !is_valid_name(name) || !is_valid_version(version) {
            return Err(format!("invalid package name or version: {name:?}, {version:?}"));
        }
        let checksum = ApkChecksum::parse(checksum)
            .ok_or_else(|| format!("package {name:?} has an invalid checksum"))?;
        Ok(ApkIndexPackage {
            name: name.to_string(),
            version: version.to_string(),
            checksum,
            size,
        })
    }

    /// Returns `NAME-VERSION`.
    pub fn full_name(&self) -> String {
        format!("{}-{}", self.name, self.version)
    }
}

/// Splits a `K:value` line into the field letter and the value.
fn split_field(line: &str) -> Result<(char, &str), String> {
    let mut chars = line.chars();
    match (chars.next(), chars.next()) {
        (Some(letter), Some(':')) if letter.is_ascii_alphabetic() => Ok((letter, chars.as_str())),
        _ => Err(format!(
            "invalid line {:?}",
            line.chars().take(60).collect::<String>()
        )),
    }
}

/// Returns whether a package name is safe to use in paths and URLs.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"+-._".contains(&b);
    !name.is_empty()
        && name.len() < 128
        && !name.starts_with('-')
        && !name.starts_with("..")
        && name.bytes().all(is_allowed)
}

/// Returns whether a version is safe to use in paths and URLs. The check is lenient because some packages,
/// such as virtual packages, do not follow apk's version syntax.
fn is_valid_version(version: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"+-._~".contains(&b);
    !version.is_empty() && version.len() < 128 && version.bytes().all(is_allowed)
}

/// Returns the first value of `key` in the `key = value` lines of a `.PKGINFO` file, or an empty string if
/// the key is missing.
pub fn pkginfo_value<'a>(text: &'a str, key: &str) -> &'a str {
    let assignments = text.lines().filter_map(|line| line.split_once(" = "));
    let mut values = assignments.filter(|(name, _)| name.trim() == key);
    values.next().map_or("", |(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUM: &str = "Q12jmj7l5rSw0yVb/vlWAYkK/YBwk=";

    #[test]
    fn parses_and_validates_index_paragraphs() {
        let text = format!("C:{SUM}\nP:a\nV:1-r0\nS:12\nD:so:x b>1\nT:any text\nZ:?");
        let package = ApkIndexPackage::parse(text.lines()).unwrap();
        assert_eq!((package.full_name().as_str(), package.size), ("a-1-r0", 12));
        for bad in [
            "P:a\nV:1".to_string(),
            format!("C:{SUM}\nV:1"),
            format!("C:{SUM}\nP:../a\nV:1"),
            format!("C:{SUM}\nP:a/b\nV:1"),
            format!("C:{SUM}\nP:a\nV:1/2"),
            format!("C:{SUM}\nP:a\nV:1\nnonsense"),
            "C:Q1xx\nP:a\nV:1".to_string(),
        ] {
            assert!(ApkIndexPackage::parse(bad.lines()).is_err(), "{bad}");
        }
    }

    #[test]
    fn looks_up_pkginfo_values() {
        let text = "# made by x\npkgname = a\npkgdesc = text = more\ndepend = b\ndepend = c>1\nnonsense\n";
        let found = ["pkgname", "pkgdesc", "depend", "none"].map(|key| pkginfo_value(text, key));
        assert_eq!(found, ["a", "text = more", "b", ""]);
    }
}
