//! Handles Alpine mirrors and release names, and parses `/etc/apk/repositories`. This module does no I/O.

use std::collections::BTreeMap;

use super::package::ApkIndexPackage;

/// The default Alpine mirror, used if neither vagga's settings nor the build step specify one. This value
/// appears in the documentation.
const DEFAULT_MIRROR: &str = "https://dl-cdn.alpinelinux.org/alpine/";
/// The Alpine release used for containers that need Alpine but do not specify a version.
pub const DEFAULT_VERSION: &str = "v3.23";
/// Maximum length of a variable value or URL in an apk repository file, after variable expansion. Without a
/// limit, each line of the file could double a variable's length.
const MAX_URL_BYTES: usize = 4096;
/// Alpine branches that are not numbered releases.
const ROLLING_BRANCHES: [&str; 2] = ["edge", "latest-stable"];

/// An Alpine package repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApkRepository {
    /// Repository URL without a trailing slash.
    pub url: String,
    /// If set, packages are installed from this repository only when requested as `name@tag`.
    pub tag: Option<String>,
}

impl ApkRepository {
    /// Formats the repository as a line of `/etc/apk/repositories`.
    pub fn to_line(&self) -> String {
        match &self.tag {
            Some(tag) => format!("@{tag} {}", self.url),
            None => self.url.clone(),
        }
    }

    /// Returns the download URL of `package` in this repository.
    pub fn package_url(&self, arch: &str, package: &ApkIndexPackage) -> String {
        format!("{}/{arch}/{}.apk", self.url, package.full_name())
    }
}

/// Parses a sequence of apk repository files (see apk-repositories(5)). Variables set in one file remain
/// visible in later files.
#[derive(Debug)]
pub struct ApkRepositoryListParser {
    variables: BTreeMap<String, String>,
    /// The parsed repositories, in the order in which they are listed.
    pub repositories: Vec<ApkRepository>,
    /// One message for each ignored line, in the form `FILE, line N: REASON`.
    pub warnings: Vec<String>,
}

impl ApkRepositoryListParser {
    /// Creates a parser in which only the `APK_ARCH` variable is set.
    pub fn new(arch: &str) -> ApkRepositoryListParser {
        ApkRepositoryListParser {
            variables: BTreeMap::from([("APK_ARCH".to_string(), arch.to_string())]),
            repositories: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Parses `text`, the contents of a repository file. The name `file` is used in warnings.
    pub fn parse_file(&mut self, file: &str, text: &str) {
        for (index, line) in text.lines().enumerate() {
            if let Err(reason) = self.parse_line(line.trim()) {
                self.warnings
                    .push(format!("{file}, line {}: {reason}", index + 1));
            }
        }
    }

    fn parse_line(&mut self, parse_line: &str) -> Result<(), String> {
        if parse_line.is_empty() || parse_line.starts_with('#') {
            return Ok(());
        }
        let mut words = parse_line.split_ascii_whitespace().peekable();
        match words.next_if(|word| ["set", "v2", "v3", "ndx"].contains(word)) {
            Some("set") => return self.set_variable(words.collect()),
            Some("v3") => {
                return Err(
                    "apk v3 repositories are not supported; to use one, run `apk` in a `!Sh` step".into(),
                );
            }
            Some("ndx") => {
                return Err(
                    "repository lines that start with `ndx` (a direct URL of a package index) are not \
                     supported; to use one, run `apk` in a `!Sh` step"
                        .into(),
                );
            }
            _ => {}
        }
        let tag = words
            .next_if(|word| word.starts_with('@'))
            .and_then(|word| word.strip_prefix('@'));
        let url = self.expand(words.next().unwrap_or_default())?;
        let allowed_prefixes = ["/", "http://", "https://", "file:"];
        if !allowed_prefixes.iter().any(|start| url.starts_with(start)) || tag == Some("") {
            return Err(format!(
                "invalid repository {parse_line:?}; expected `[@tag] URL [component…]`"
            ));
        }
        let url = url.trim_end_matches('/');
        let components = words.map(|word| Ok(format!("{url}/{}", self.expand(word)?)));
        let mut urls = components.collect::<Result<Vec<_>, String>>()?;
        if urls.is_empty() {
            urls.push(url.to_string());
        }
        let tag = tag.map(str::to_string);
        let found = urls.into_iter().map(|url| ApkRepository {
            url,
            tag: tag.clone(),
        });
        self.repositories.extend(found);
        Ok(())
    }

    /// Handles a `set [-default] key=value` line.
    fn set_variable(&mut self, words: Vec<&str>) -> Result<(), String> {
        let (assignment, is_default) = match words.as_slice() {
            ["-default", assignment] => (assignment, true),
            [assignment] => (assignment, false),
            _ => return Err("expected `set key=value`".into()),
        };
        let (key, value) = assignment.split_once('=').ok_or("expected `set key=value`")?;
        let value = self.expand(value)?;
        if !is_default || !self.variables.contains_key(key) {
            self.variables.insert(key.to_string(), value);
        }
        Ok(())
    }

    /// Replaces each `${key}` in `text` with the value of that variable.
    fn expand(&self, text: &str) -> Result<String, String> {
        let mut parts = text.split("${");
        let mut expanded = parts.next().unwrap_or_default().to_string();
        for part in parts {
            let (key, after) = part
                .split_once('}')
                .ok_or("a closing `}` is missing; write variables as `${NAME}`")?;
            let value = self.variables.get(key).ok_or_else(|| {
                format!("variable {key:?} is not set; define it on an earlier line with `set {key}=VALUE`")
            })?;
            expanded.extend([value, after]);
            if expanded.len() > MAX_URL_BYTES {
                return Err(format!(
                    "the URL is longer than {MAX_URL_BYTES} bytes after its variables are expanded; shorten it"
                ));
            }
        }
        Ok(expanded)
    }
}

/// Returns the configured or default mirror URL, with a trailing slash.
pub fn mirror(setting: Option<&str>) -> String {
    let url = setting.filter(|s| !s.is_empty()).unwrap_or(DEFAULT_MIRROR);
    format!("{}/", url.trim_end_matches('/'))
}

/// Returns whether `text` is an Alpine release such as `v3.22`, or a rolling branch such as `edge`.
pub fn is_version(text: &str) -> bool {
    let digits = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
    let release = text.strip_prefix('v').and_then(|rest| rest.split_once('.'));
    ROLLING_BRANCHES.contains(&text) || release.is_some_and(|(major, minor)| digits(major) && digits(minor))
}

/// Returns the major and minor version of a release, or `None` for a rolling branch.
pub fn parse_major_minor(version: &str) -> Option<(u32, u32)> {
    let (major, minor) = version.strip_prefix('v')?.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Returns whether a user-supplied branch or repository name is safe to use as a single URL path component.
pub fn is_valid_url_component(text: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"+-._".contains(&b);
    !text.is_empty() && text.bytes().all(is_allowed) && text != "." && text != ".."
}

/// Returns Alpine's name for the architecture of new images.
pub fn target_arch() -> &'static str {
    match vagga_base::platform::target() {
        "arm" => "armv7",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_repository_files_like_apk() {
        let mut listing = ApkRepositoryListParser::new("x86_64");
        listing.parse_file(
            "vars",
            "set m=https://m\nset -default m=https://other\nset -default at=${m}/v3.23\n",
        );
        listing.parse_file(
            "repositories",
            "# comment\nhttps://m/alpine/v3.20/main/\n\n@edge  http://m/edge/main\n/media/x\n${at} main community\n\
             v2 @new https://m/${APK_ARCH} a\nv3 https://m/adb\n@bad\nhttps://${none}/x\nhtp://m/main\n",
        );
        let lines: Vec<String> = listing.repositories.iter().map(ApkRepository::to_line).collect();
        assert_eq!(
            lines,
            [
                "https://m/alpine/v3.20/main",
                "@edge http://m/edge/main",
                "/media/x",
                "https://m/v3.23/main",
                "https://m/v3.23/community",
                "@new https://m/x86_64/a",
            ]
        );
        let locations: Vec<&str> = listing
            .warnings
            .iter()
            .filter_map(|l| l.split(": ").next())
            .collect();
        assert_eq!(
            locations,
            [8, 9, 10, 11].map(|n| format!("repositories, line {n}"))
        );
    }

    #[test]
    fn validates_versions_and_normalizes_mirrors() {
        for good in ["v3.22", "v10.0", "edge", "latest-stable"] {
            assert!(is_version(good), "{good}");
        }
        for bad in [
            "v3.3-1", "3.22", "v3", "v3.", "v.1", "v3.1.2", "", "v3.x", "../v3.1",
        ] {
            assert!(!is_version(bad), "{bad}");
        }
        assert_eq!(mirror(None), DEFAULT_MIRROR);
        assert_eq!(mirror(Some("http://m/a")), "http://m/a/");
        assert_eq!(mirror(Some("http://m/a//")), "http://m/a/");
        assert_eq!(
            (parse_major_minor("v3.8"), parse_major_minor("edge")),
            (Some((3, 8)), None)
        );
        assert!(
            is_valid_url_component("v3.22")
                && !is_valid_url_component("..")
                && !is_valid_url_component("a/b")
        );
    }
}
