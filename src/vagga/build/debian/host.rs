//! Identifies the distribution's official archive among the host's apt sources.
//!
//! Third-party repositories often use the same layout (`…/debian`, component `main`). The URL alone is
//! therefore used only if there is no stronger evidence, and never if the host runs another distribution.

use std::path::Path;

use super::apt_conf;
use super::keyrings;
use super::mirror::Family;
use super::sources::{self, Source};
use crate::sys::path::Root;

/// The host's apt configuration directory.
pub const APT: &str = "/etc/apt";

/// The apt sources and the distribution ID of the host.
#[derive(Debug, Clone, Default)]
pub struct Host {
    pub sources: Vec<Source>,
    /// The `ID` field of `/etc/os-release`.
    pub id: Option<String>,
}

/// The strength of the evidence that an apt source is the distribution's official archive, from weakest to
/// strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The URL looks like a mirror, but the source is signed with third-party keys.
    Resigned,
    /// The URL looks like a mirror.
    Looks,
    /// The URL looks like a mirror and also serves updates for the same release.
    Updates,
    /// The source is signed with the distribution's keys.
    Keys,
}

impl Host {
    /// Reads the host's apt sources and `/etc/os-release`.
    pub fn read() -> Host {
        let Ok(root) = Root::open("/") else {
            return Host::default();
        };
        let mut sources = sources::read(&root);
        if !apt_conf::checks_valid_until(Path::new(APT)) {
            sources.iter_mut().for_each(|s| s.frozen = true);
        }
        let release = root
            .open_read("/etc/os-release")
            .and_then(std::io::read_to_string);
        let id = release.ok().and_then(|text| {
            let value = text.lines().find_map(|line| line.strip_prefix("ID="))?;
            Some(value.trim_matches(['"', '\'']).to_string())
        });
        Host { sources, id }
    }

    /// Returns the source that is most likely the distribution's official archive, among the sources accepted
    /// by `predicate`.
    pub fn archive(&self, family: Family, wanted: impl Fn(&Source) -> bool) -> Option<&Source> {
        let runs_it = self.runs(family);
        let evidence = |source| {
            self.evidence(family, source)
                .filter(|found| runs_it || *found >= Evidence::Updates)
        };
        let mut best = None;
        for source in self.sources.iter().filter(|s| wanted(s)) {
            let found = evidence(source);
            if found > best.and_then(|(found, _)| found) {
                best = Some((found, source));
            }
        }
        best.map(|(_, source)| source)
    }

    /// Returns whether the host could be running the distribution `family`.
    fn runs(&self, family: Family) -> bool {
        let other = match family {
            Family::Debian => Family::Ubuntu,
            Family::Ubuntu => Family::Debian,
        };
        let is_other = |source| self.evidence(other, source) >= Some(Evidence::Updates);
        self.id.as_deref().is_none_or(|id| id == family.id()) && !self.sources.iter().any(is_other)
    }

    fn evidence(&self, family: Family, source: &Source) -> Option<Evidence> {
        let has_main = source.components.iter().any(|c| c == "main");
        let scheme = source.url.split_once(':').map(|(scheme, _)| scheme);
        if !has_main || !matches!(scheme, Some("http" | "https" | "file")) {
            return None;
        }
        match &source.signed_by {
            Some(keys) if keyrings::are_own(family, keys) => Some(Evidence::Keys),
            _ if !looks_like(family, &source.url) => None,
            Some(_) => Some(Evidence::Resigned),
            None if self.has_updates(source) => Some(Evidence::Updates),
            None => Some(Evidence::Looks),
        }
    }

    fn has_updates(&self, source: &Source) -> bool {
        let (release, updates) = split_suite(&source.suite);
        updates
            || self
                .sources
                .iter()
                .any(|other| other.url == source.url && split_suite(&other.suite) == (release, true))
    }
}

/// Returns the release name of `suite`, and whether it is an updates or security suite.
fn split_suite(suite: &str) -> (&str, bool) {
    let mut endings = ["-updates", "-security", "/updates"].into_iter();
    let release = endings.find_map(|ending| suite.strip_suffix(ending));
    (release.unwrap_or(suite), release.is_some())
}

/// Returns whether `source` is a security updates suite.
pub fn is_security(source: &Source) -> bool {
    source.suite.ends_with("-security") || source.suite.ends_with("/updates")
}

/// Returns whether `url` has the typical layout of a mirror of the distribution.
fn looks_like(family: Family, url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once(':') else {
        return false;
    };
    let rest = rest.trim_start_matches('/');
    let path = rest.split_once('/').map_or("", |(_, path)| path);
    let prefix = ["", "pub/", "pub/linux/", "mirror/", "mirrors/", "archive/"];
    let names: &[&str] = match family {
        Family::Debian => &["debian", "debian-security"],
        Family::Ubuntu => &["ubuntu", "ubuntu-ports"],
    };
    // A path such as `archive/debian/20250520T000000Z` is a snapshot of the archive.
    let known = |name: &&str| {
        prefix.iter().any(|p| {
            let rest = path.strip_prefix(p).and_then(|r| r.strip_prefix(*name));
            rest.is_some_and(|r| r.is_empty() || (*p == "archive/" && r.starts_with('/')))
        })
    };
    names.iter().any(known) || (scheme == "file" && names.iter().any(|n| path.ends_with(n)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Creates a host configuration with the distribution `id` and the given `sources.list` contents.
    pub fn host(id: &str, lines: &str) -> Host {
        Host {
            sources: sources::parse_lines(lines),
            id: Some(id.to_string()),
        }
    }

    fn chosen(host: &Host, family: Family) -> Option<&str> {
        host.archive(family, |s| !is_security(s)).map(|s| s.url.as_str())
    }

    const OTHERS: &str = "deb https://download.example.com/linux/debian trixie stable\n\
        deb http://repo.example.com/monitor/6.0/debian trixie main\n\
        deb http://packager.example.com/debian stable main\n\
        deb [signed-by=/usr/share/keyrings/builder-archive-keyring.gpg] http://builder.example.com/ubuntu noble main\n";

    #[test]
    fn repositories_of_others_are_not_the_archive() {
        let key = "signed-by=/usr/share/keyrings/ubuntu-archive-keyring.gpg";
        for own in [
            format!("deb [{key}] http://m/ubuntu noble main\n"),
            "deb http://m/ubuntu jammy main\ndeb http://m/ubuntu jammy-updates main\n".to_string(),
        ] {
            let ubuntu = host("ubuntu", &format!("{OTHERS}{own}"));
            assert_eq!(chosen(&ubuntu, Family::Ubuntu), Some("http://m/ubuntu"));
            assert_eq!(chosen(&ubuntu, Family::Debian), None);
        }
        let mint = host("linuxmint", OTHERS);
        assert_eq!(chosen(&mint, Family::Debian), None);
    }

    #[test]
    fn one_line_is_enough_where_there_is_nothing_better() {
        let plain = host("debian", "deb http://m/debian trixie main\n");
        assert_eq!(chosen(&plain, Family::Debian), Some("http://m/debian"));
        assert_eq!(chosen(&plain, Family::Ubuntu), None);
        let company = host(
            "debian",
            "deb [signed-by=/etc/apt/keyrings/company.asc] http://m/debian trixie main\n",
        );
        assert_eq!(chosen(&company, Family::Debian), Some("http://m/debian"));
        let snapshot = host(
            "debian",
            "deb http://s/archive/debian/20250520T000000Z trixie main\n",
        );
        assert!(chosen(&snapshot, Family::Debian).is_some());
    }

    #[test]
    fn updates_belong_to_a_release() {
        assert_eq!(split_suite("buster/updates"), ("buster", true));
        assert_eq!(split_suite("noble-security"), ("noble", true));
        assert_eq!(split_suite("noble"), ("noble", false));
    }
}
