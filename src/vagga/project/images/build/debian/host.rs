//! Finds the official Debian or Ubuntu repository among the host's apt sources.
//!
//! Third-party repositories often have the same URL layout as the official one (`…/debian`, component
//! `main`). Stronger evidence, such as official signing keys, therefore takes precedence over the URL. A
//! matching URL alone is accepted only if the host appears to run the requested distribution.

use std::path::Path;

use sys::path::ConfinedRootDir;

use super::mirror::AptDistroFamily;
use super::sources::{self, AptSourceEntry};
use super::{apt_conf, keyrings};

/// The host's apt configuration directory.
pub const APT_CONFIG_DIR: &str = "/etc/apt";

/// The apt sources and the distribution ID of the host.
#[derive(Debug, Clone, Default)]
pub struct HostAptConfig {
    pub sources: Vec<AptSourceEntry>,
    /// The `ID` field of `/etc/os-release`.
    pub os_id: Option<String>,
}

/// The strength of the evidence that an apt source is the distribution's official archive, from weakest to
/// strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OfficialAptRepoConfidence {
    /// The URL looks like a mirror, but the source is signed with third-party keys.
    ThirdPartyKeys,
    /// The URL looks like a mirror.
    MirrorLikeUrl,
    /// The URL looks like a mirror, and the host also gets updates for the same release from it.
    HasUpdates,
    /// The source is signed with the distribution's keys.
    OfficialKeys,
}

impl HostAptConfig {
    /// Reads the host's apt sources and `/etc/os-release`.
    pub fn read() -> HostAptConfig {
        let Ok(root) = ConfinedRootDir::open("/") else {
            return HostAptConfig::default();
        };
        let mut sources = sources::read(&root);
        if !apt_conf::checks_valid_until(Path::new(APT_CONFIG_DIR)) {
            sources.iter_mut().for_each(|s| s.frozen = true);
        }
        let release = root
            .open_read("/etc/os-release")
            .and_then(std::io::read_to_string);
        let id = release.ok().and_then(|text| {
            let value = text.lines().find_map(|line| line.strip_prefix("ID="))?;
            Some(value.trim_matches(['"', '\'']).to_string())
        });
        HostAptConfig { sources, os_id: id }
    }

    /// Returns the source that is most likely the distribution's official archive, among the sources accepted
    /// by `predicate`.
    pub fn archive(
        &self,
        family: AptDistroFamily,
        predicate: impl Fn(&AptSourceEntry) -> bool,
    ) -> Option<&AptSourceEntry> {
        let same_distribution = self.may_run(family);
        let evidence = |source| {
            self.evidence(family, source)
                .filter(|strength| same_distribution || *strength >= OfficialAptRepoConfidence::HasUpdates)
        };
        let mut best = None;
        for source in self.sources.iter().filter(|s| predicate(s)) {
            let strength = evidence(source);
            if strength > best.and_then(|(strength, _)| strength) {
                best = Some((strength, source));
            }
        }
        best.map(|(_, source)| source)
    }

    /// Returns whether the host could be running the distribution `family`.
    fn may_run(&self, family: AptDistroFamily) -> bool {
        let other = match family {
            AptDistroFamily::Debian => AptDistroFamily::Ubuntu,
            AptDistroFamily::Ubuntu => AptDistroFamily::Debian,
        };
        let is_other = |source| self.evidence(other, source) >= Some(OfficialAptRepoConfidence::HasUpdates);
        self.os_id.as_deref().is_none_or(|id| id == family.id()) && !self.sources.iter().any(is_other)
    }

    fn evidence(
        &self,
        family: AptDistroFamily,
        source: &AptSourceEntry,
    ) -> Option<OfficialAptRepoConfidence> {
        let has_main = source.components.iter().any(|c| c == "main");
        let scheme = source.url.split_once(':').map(|(scheme, _)| scheme);
        if !has_main || !matches!(scheme, Some("http" | "https" | "file")) {
            return None;
        }
        match &source.signed_by {
            Some(keys) if keyrings::is_official_keyring(family, keys) => {
                Some(OfficialAptRepoConfidence::OfficialKeys)
            }
            _ if !looks_like_mirror(family, &source.url) => None,
            Some(_) => Some(OfficialAptRepoConfidence::ThirdPartyKeys),
            None if self.has_updates(source) => Some(OfficialAptRepoConfidence::HasUpdates),
            None => Some(OfficialAptRepoConfidence::MirrorLikeUrl),
        }
    }

    fn has_updates(&self, source: &AptSourceEntry) -> bool {
        let (release, updates) = split_suite(&source.suite);
        updates
            || self
                .sources
                .iter()
                .any(|other| other.url == source.url && split_suite(&other.suite) == (release, true))
    }
}

/// Returns the release name in `suite`, such as `trixie` in `trixie-updates`, and whether `suite` is an
/// updates or security suite.
fn split_suite(suite: &str) -> (&str, bool) {
    let mut suffixes = ["-updates", "-security", "/updates"].into_iter();
    let release = suffixes.find_map(|suffix| suite.strip_suffix(suffix));
    (release.unwrap_or(suite), release.is_some())
}

/// Returns whether `source` is a security updates suite.
pub fn is_security(source: &AptSourceEntry) -> bool {
    source.suite.ends_with("-security") || source.suite.ends_with("/updates")
}

/// Returns whether `url` has the typical layout of a mirror of the distribution.
fn looks_like_mirror(family: AptDistroFamily, url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once(':') else {
        return false;
    };
    let rest = rest.trim_start_matches('/');
    let path = rest.split_once('/').map_or("", |(_, path)| path);
    let prefix = ["", "pub/", "pub/linux/", "mirror/", "mirrors/", "archive/"];
    let names: &[&str] = match family {
        AptDistroFamily::Debian => &["debian", "debian-security"],
        AptDistroFamily::Ubuntu => &["ubuntu", "ubuntu-ports"],
    };
    // A path such as `archive/debian/20250520T000000Z` is a snapshot of the archive.
    let matches_path = |name: &&str| {
        prefix.iter().any(|p| {
            let rest = path.strip_prefix(p).and_then(|r| r.strip_prefix(*name));
            rest.is_some_and(|r| r.is_empty() || (*p == "archive/" && r.starts_with('/')))
        })
    };
    names.iter().any(matches_path) || (scheme == "file" && names.iter().any(|n| path.ends_with(n)))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Creates a host configuration with the distribution `id` and the given `sources.list` contents.
    pub fn host(id: &str, lines: &str) -> HostAptConfig {
        HostAptConfig {
            sources: sources::parse_lines(lines),
            os_id: Some(id.to_string()),
        }
    }

    fn selected_url(host: &HostAptConfig, family: AptDistroFamily) -> Option<&str> {
        host.archive(family, |s| !is_security(s)).map(|s| s.url.as_str())
    }

    const THIRD_PARTY_SOURCES: &str = "deb https://download.example.com/linux/debian trixie stable\n\
        deb http://repo.example.com/monitor/6.0/debian trixie main\n\
        deb http://packager.example.com/debian stable main\n\
        deb [signed-by=/usr/share/keyrings/builder-archive-keyring.gpg] http://builder.example.com/ubuntu noble main\n";

    #[test]
    fn ignores_third_party_repositories() {
        let key = "signed-by=/usr/share/keyrings/ubuntu-archive-keyring.gpg";
        for official in [
            format!("deb [{key}] http://m/ubuntu noble main\n"),
            "deb http://m/ubuntu jammy main\ndeb http://m/ubuntu jammy-updates main\n".to_string(),
        ] {
            let ubuntu = host("ubuntu", &format!("{THIRD_PARTY_SOURCES}{official}"));
            assert_eq!(
                selected_url(&ubuntu, AptDistroFamily::Ubuntu),
                Some("http://m/ubuntu")
            );
            assert_eq!(selected_url(&ubuntu, AptDistroFamily::Debian), None);
        }
        let mint = host("linuxmint", THIRD_PARTY_SOURCES);
        assert_eq!(selected_url(&mint, AptDistroFamily::Debian), None);
    }

    #[test]
    fn accepts_mirror_like_url_without_stronger_evidence() {
        let plain = host("debian", "deb http://m/debian trixie main\n");
        assert_eq!(
            selected_url(&plain, AptDistroFamily::Debian),
            Some("http://m/debian")
        );
        assert_eq!(selected_url(&plain, AptDistroFamily::Ubuntu), None);
        let company = host(
            "debian",
            "deb [signed-by=/etc/apt/keyrings/company.asc] http://m/debian trixie main\n",
        );
        assert_eq!(
            selected_url(&company, AptDistroFamily::Debian),
            Some("http://m/debian")
        );
        let snapshot = host(
            "debian",
            "deb http://s/archive/debian/20250520T000000Z trixie main\n",
        );
        assert!(selected_url(&snapshot, AptDistroFamily::Debian).is_some());
    }

    #[test]
    fn splits_update_suffix_from_suite() {
        assert_eq!(split_suite("buster/updates"), ("buster", true));
        assert_eq!(split_suite("noble-security"), ("noble", true));
        assert_eq!(split_suite("noble"), ("noble", false));
    }
}
