//! Parses and validates `Release` files, which describe one suite of an archive. See "Release files" in the
//! Debian repository format.

use std::collections::HashMap;

use sys::calendar::{parse_http_date as parse_date, to_civil};

use super::deb822;

/// Tolerated difference between the local clock and the dates in a `Release` file.
const MAX_CLOCK_SKEW_SECS: i64 = 24 * 3600;

/// The checksum and size of an index file listed in a `Release` file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AptIndexFileChecksum {
    /// SHA-256 digest as 64 lowercase hex digits.
    pub sha256: String,
    /// File size in bytes.
    pub size: u64,
}

/// A parsed Debian `Release` file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DebianReleaseFile {
    pub origin: String,
    pub suite: String,
    pub codename: String,
    /// Creation time of the file, in seconds since the Unix epoch.
    pub date: Option<i64>,
    /// Expiry time of the file, in seconds since the Unix epoch.
    pub valid_until: Option<i64>,
    pub architectures: Vec<String>,
    pub components: Vec<String>,
    /// Whether index files can also be downloaded by digest, which avoids inconsistent downloads during a
    /// mirror update.
    pub by_hash: bool,
    /// The index files, keyed by their path relative to the directory of the `Release` file.
    pub files: HashMap<String, AptIndexFileChecksum>,
}

/// Parses a `Release` file. The caller must already have verified the signature of `text`.
///
/// Returns a user-facing error message if the file is malformed.
pub fn parse(text: &[u8]) -> Result<DebianReleaseFile, String> {
    let stanzas = deb822::parse(text).map_err(|e| {
        format!(
            "the Release file (repository metadata) from the mirror is malformed: {e}; try again later or \
             use another mirror"
        )
    })?;
    let [stanza] = stanzas.as_slice() else {
        return Err(format!(
            "the Release file has {} paragraphs instead of one; the mirror's repository \
                 metadata is invalid, so try again later or use another mirror",
            stanzas.len()
        ));
    };
    let field = |name: &str| stanza.get(name).unwrap_or_default();
    let words = |name: &str| field(name).split_whitespace().map(str::to_string).collect();
    let date = |name: &str| -> Result<Option<i64>, String> {
        stanza
            .get(name)
            .map(|text| {
                parse_date(text).ok_or_else(|| {
                    format!(
                        "the Release file has an invalid {name}: {text:?}; the mirror's repository \
                     metadata is invalid, so try again later or use another mirror"
                    )
                })
            })
            .transpose()
    };
    Ok(DebianReleaseFile {
        origin: field("Origin").to_string(),
        suite: field("Suite").to_string(),
        codename: field("Codename").to_string(),
        date: date("Date")?,
        valid_until: date("Valid-Until")?,
        architectures: words("Architectures"),
        components: words("Components"),
        by_hash: field("Acquire-By-Hash").eq_ignore_ascii_case("yes"),
        files: parse_files(field("SHA256"))?,
    })
}

fn parse_files(list: &str) -> Result<HashMap<String, AptIndexFileChecksum>, String> {
    let mut files = HashMap::new();
    for line in list.lines().filter(|l| !l.trim().is_empty()) {
        let mut words = line.split_whitespace();
        let entry = (|| {
            let (digest, size, path) = (words.next()?, words.next()?, words.next()?);
            let sha256 = digest.to_ascii_lowercase();
            let hex = sha256.len() == 64 && sha256.bytes().all(|b| b.is_ascii_hexdigit());
            let is_safe_path =
                !path.starts_with('/') && path.split('/').all(|c| !matches!(c, "" | "." | ".."));
            (hex && is_safe_path).then_some((
                path.to_string(),
                AptIndexFileChecksum {
                    sha256,
                    size: size.parse().ok()?,
                },
            ))
        })();
        let (path, listed) = entry.ok_or_else(|| {
            format!(
                "the Release file has an invalid SHA256 line: {line:?}; the mirror's repository \
                 metadata is invalid, so try again later or use another mirror"
            )
        })?;
        files.insert(path, listed);
    }
    Ok(files)
}

impl DebianReleaseFile {
    /// Checks that this `Release` file describes the `requested` suite, and is not the validly signed file of
    /// another suite in the same repository.
    ///
    /// `requested` may match either the file's `Suite` or its `Codename` field. For example,
    /// `bookworm-security` is also called `stable-security`, and Ubuntu suites such as `noble-updates` share
    /// one codename. If `requested` is a path such as `buster/updates`, the part before the last slash may
    /// also match, as in apt.
    pub fn check_suite(&self, requested: &str) -> Result<(), String> {
        let name = requested.rsplit_once('/').map_or(requested, |(name, _)| name);
        if [requested, name]
            .iter()
            .any(|n| self.suite == *n || self.codename == *n)
        {
            return Ok(());
        }
        Err(format!(
            "requested suite {requested:?}, but the mirror returned a Release file for suite {:?}, \
                 codename {:?}; check the codename and the mirror URL",
            self.suite, self.codename
        ))
    }

    /// Checks that the file is neither expired nor dated in the future at `now`, in seconds since the Unix
    /// epoch. Skips the expiry check if `allow_expired` is set.
    pub fn check_time(&self, now: i64, allow_expired: bool) -> Result<(), String> {
        if let Some(until) = self
            .valid_until
            .filter(|u| !allow_expired && *u + MAX_CLOCK_SKEW_SECS < now)
        {
            return Err(format!(
                "the Release file expired on {} (current time: {}); use an up-to-date mirror, or check the \
                 system clock",
                format_date(until),
                format_date(now)
            ));
        }
        if let Some(date) = self.date.filter(|d| now + MAX_CLOCK_SKEW_SECS < *d) {
            return Err(format!(
                "the Release file is dated in the future: {} (current time: {}); check the system clock",
                format_date(date),
                format_date(now)
            ));
        }
        Ok(())
    }

    /// Checks that this file is not older than `previous`, the last file downloaded from the same URL. An
    /// older file could be a replay attack that hides security updates.
    pub fn check_not_older(&self, previous: &DebianReleaseFile) -> Result<(), String> {
        match (self.date, previous.date) {
            (Some(new), Some(old)) if new < old => Err(format!(
                "the mirror returned a Release file dated {}, older than the previously downloaded one \
                 dated {}",
                format_date(new),
                format_date(old)
            )),
            _ => Ok(()),
        }
    }
}

/// Formats a Unix timestamp, for example as `2026-09-12 07:55 UTC`.
pub fn format_date(seconds: i64) -> String {
    to_civil(seconds).strftime("%Y-%m-%d %H:%M UTC").to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TEXT: &str = "Origin: Debian\nSuite: stable\nCodename: trixie\nDate: Sat, 12 Sep 2026 07:55:41 UTC\n\
        Valid-Until: Sat, 19 Sep 2026 07:55:41 UTC\nAcquire-By-Hash: yes\nArchitectures: all amd64\n\
        Components: main contrib\nSHA256:\n \
        f61f27bd17de546264aa58f40f3aafaac7021e0ef69c17f6b1b4cd7664a037ec 20 main/binary-amd64/Packages.gz\n";

    #[test]
    fn reads_a_release() {
        let r = parse(TEXT.as_bytes()).unwrap();
        assert_eq!(r.date, Some(1_789_199_741));
        assert_eq!(r.files["main/binary-amd64/Packages.gz"].size, 20);
        assert!(r.by_hash);
        r.check_suite("stable").unwrap();
        r.check_suite("trixie").unwrap();
        assert!(r.check_suite("bookworm").unwrap_err().contains("\"bookworm\""));
        r.check_suite("trixie/updates").unwrap();
        assert!(r.check_suite("trixie-updates").is_err() && r.check_suite("updates").is_err());
    }

    #[test]
    fn rejects_expired_future_and_replayed_files() {
        let r = parse(TEXT.as_bytes()).unwrap();
        let date = r.date.unwrap();
        r.check_time(date, false).unwrap();
        r.check_time(date + 8 * 86400 - 1, false).unwrap();
        assert!(
            r.check_time(date + 9 * 86400, false)
                .unwrap_err()
                .contains("2026-09-19")
        );
        r.check_time(date + 9 * 86400, true).unwrap();
        assert!(
            r.check_time(date - 2 * 86400, true)
                .unwrap_err()
                .contains("future")
        );
        let older = DebianReleaseFile {
            date: Some(date - 1),
            ..DebianReleaseFile::default()
        };
        assert!(older.check_not_older(&r).is_err());
        r.check_not_older(&r).unwrap();
    }

    #[test]
    fn rejects_malformed_release_files() {
        for bad in [
            "xx 20 a",
            "f61f27bd17de546264aa58f40f3aafaac7021e0ef69c17f6b1b4cd7664a037ec 1 ../a",
            "a",
        ] {
            assert!(
                parse(format!("Suite: a\nSHA256:\n {bad}\n").as_bytes()).is_err(),
                "{bad}"
            );
        }
        assert!(parse(b"Suite: a\n\nSuite: b\n").is_err());
        assert!(parse(b"Date: yesterday\n").is_err());
        assert!(parse(b"Date: Sat, 12 Sep 2026 07:55:41 +0200\n").is_err());
    }

    proptest! {
        #[test]
        fn never_panics(text in "[A-Za-z0-9:, \n]{0,200}") {
            let _ = parse(text.as_bytes());
        }
    }
}
