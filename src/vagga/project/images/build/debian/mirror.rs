//! Determines the mirrors, suites and default components of a Debian or Ubuntu release.

use std::path::Path;

use serde_derive::{Deserialize, Serialize};

use super::host::{HostAptConfig, is_security};
use super::release_quirks::{DebianReleaseQuirks, quirks};
use super::sources::AptSourceEntry;

/// The default Debian mirror, used if neither vagga's settings nor the host's apt sources specify one. This
/// value appears in the documentation.
const DEBIAN_MIRROR: &str = "http://deb.debian.org/debian";
/// The default Ubuntu mirror for amd64 and i386.
const UBUNTU_MIRROR: &str = "http://archive.ubuntu.com/ubuntu";
/// The default Ubuntu mirror for architectures other than amd64 and i386.
const UBUNTU_PORTS_MIRROR: &str = "http://ports.ubuntu.com/ubuntu-ports";
/// The server that hosts end-of-life Debian releases after they are removed from the regular mirrors.
const DEBIAN_EOL_MIRROR: &str = "http://archive.debian.org/debian";
/// The server that hosts end-of-life Ubuntu releases after they are removed from the regular mirrors.
const UBUNTU_EOL_MIRROR: &str = "http://old-releases.ubuntu.com/ubuntu";

/// A supported distribution that uses apt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AptDistroFamily {
    Debian,
    Ubuntu,
}

impl AptDistroFamily {
    /// Returns the distribution's display name.
    pub fn name(self) -> &'static str {
        match self {
            AptDistroFamily::Debian => "Debian",
            AptDistroFamily::Ubuntu => "Ubuntu",
        }
    }

    /// Returns the distribution's lowercase name, for use in file names.
    pub fn id(self) -> &'static str {
        match self {
            AptDistroFamily::Debian => "debian",
            AptDistroFamily::Ubuntu => "ubuntu",
        }
    }

    /// Returns the repository components, such as `main`, to use if the build step specifies none.
    pub fn default_components(self) -> Vec<String> {
        let names: &[&str] = match self {
            AptDistroFamily::Debian => &["main"],
            AptDistroFamily::Ubuntu => &["main", "restricted"],
        };
        names.iter().map(ToString::to_string).collect()
    }

    /// Returns the name of the setting that selects the distribution's mirror.
    pub fn mirror_setting_name(self) -> &'static str {
        match self {
            AptDistroFamily::Debian => "debian-mirror",
            AptDistroFamily::Ubuntu => "ubuntu-mirror",
        }
    }

    /// Returns the name of the package that installs the archive keyring on a host.
    pub fn keyring_package(self) -> &'static str {
        match self {
            AptDistroFamily::Debian => "debian-archive-keyring",
            AptDistroFamily::Ubuntu => "ubuntu-keyring",
        }
    }
}

/// One suite of an apt repository, such as `trixie-updates` on a given mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AptSuiteLocation {
    pub site: AptRepositoryLocation,
    pub suite: String,
    /// Whether the base system needs this suite. An optional suite is skipped with a warning if the mirror
    /// lacks it.
    pub required: bool,
}

/// The location of an apt repository, independent of its suites.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AptRepositoryLocation {
    /// Base URL without a trailing slash.
    pub url: String,
    /// Whether the repository is no longer updated, so that expired `Release` files are acceptable.
    pub frozen: bool,
}

/// The main and security repositories that together serve a Debian or Ubuntu release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AptMirror {
    pub main: AptRepositoryLocation,
    /// The repository with security updates. It may not exist on the server.
    pub security: AptRepositoryLocation,
}

impl AptMirror {
    fn from_url(family: AptDistroFamily, url: &str, frozen: bool) -> AptMirror {
        let site = |url: String| AptRepositoryLocation {
            frozen: frozen || is_snapshot(&url),
            url,
        };
        let url = url.trim_end_matches('/').to_string();
        AptMirror {
            security: site(security_url(family, &url)),
            main: site(url),
        }
    }
}

/// Returns the mirrors to try for a release, in order. If the step or the settings specify a mirror, only
/// that one is returned. Otherwise the order is the host's mirror, the default mirror, and the archive of
/// end-of-life releases.
pub fn candidates(
    family: AptDistroFamily,
    codename: &str,
    configured: Option<&str>,
    host: &HostAptConfig,
    arch: &str,
) -> Vec<AptMirror> {
    if let Some(url) = configured {
        return vec![AptMirror::from_url(family, url, false)];
    }
    let release = quirks(family, codename);
    let site = |security| {
        let is_usable =
            |s: &AptSourceEntry| is_security(s) == security && serves_arch(family, release, &s.url, arch);
        host.archive(family, is_usable)
            .map(|source| AptRepositoryLocation {
                url: source.url.clone(),
                frozen: source.frozen || is_snapshot(&source.url),
            })
    };
    let (default, end_of_life) = match (family, arch) {
        (AptDistroFamily::Debian, _) => (DEBIAN_MIRROR, DEBIAN_EOL_MIRROR),
        (AptDistroFamily::Ubuntu, "amd64" | "i386") => (UBUNTU_MIRROR, UBUNTU_EOL_MIRROR),
        (AptDistroFamily::Ubuntu, _) => (UBUNTU_PORTS_MIRROR, UBUNTU_EOL_MIRROR),
    };
    let mut all = vec![
        AptMirror::from_url(family, default, false),
        AptMirror::from_url(family, end_of_life, true),
    ];
    if let Some(main) = site(false) {
        let derived_security = AptMirror::from_url(family, &main.url, main.frozen).security;
        let security = site(true).unwrap_or(derived_security);
        all.retain(|mirror| mirror.main.url != main.url);
        all.insert(0, AptMirror { main, security });
    }
    all
}

/// Returns whether `url` points to a snapshot, which has a timestamp in its path, as in `…/20250520T000000Z`.
fn is_snapshot(url: &str) -> bool {
    let is_time = |part: &str| {
        let digits = |text: &str, count| text.len() == count && text.bytes().all(|b| b.is_ascii_digit());
        let halves = part.strip_suffix('Z').and_then(|time| time.split_once('T'));
        halves.is_some_and(|(day, time)| digits(day, 8) && digits(time, 6))
    };
    url.split('/').any(is_time)
}

/// Derives the URL of the security repository from `url`. Debian serves security updates from
/// `…/debian-security`, next to `…/debian`.
fn security_url(family: AptDistroFamily, url: &str) -> String {
    let parts = if is_snapshot(url) {
        url.rsplit_once('/')
            .map(|(base, time)| (base, format!("/{time}")))
    } else {
        Some((url, String::new()))
    };
    match parts.and_then(|(base, time)| Some((base.strip_suffix("/debian")?, time))) {
        Some((base, time)) if family == AptDistroFamily::Debian => format!("{base}/debian-security{time}"),
        _ => url.to_string(),
    }
}

/// Returns the suites of `codename` on `mirror`, starting with the release's main suite.
pub fn archives(family: AptDistroFamily, codename: &str, mirror: &AptMirror) -> Vec<AptSuiteLocation> {
    let archive = |site: &AptRepositoryLocation, suite: String, required| AptSuiteLocation {
        site: site.clone(),
        suite,
        required,
    };
    let mut all = vec![archive(&mirror.main, codename.to_string(), true)];
    let rolling = matches!(codename, "sid" | "unstable" | "experimental" | "rc-buggy");
    if family == AptDistroFamily::Debian && rolling {
        return all;
    }
    all.push(archive(&mirror.main, format!("{codename}-updates"), false));
    let security = quirks(family, codename).security_suite(codename);
    all.push(archive(&mirror.security, security, false));
    all
}

/// Returns whether the mirror at `url` has packages for `arch`. Ubuntu serves some architectures from
/// `archive.ubuntu.com` and the others from `ports.ubuntu.com`.
fn serves_arch(family: AptDistroFamily, release: &DebianReleaseQuirks, url: &str, arch: &str) -> bool {
    match url.ends_with("ubuntu-ports") {
        _ if family != AptDistroFamily::Ubuntu => true,
        true => !matches!(arch, "amd64" | "i386"),
        false => release.in_main_archive(arch),
    }
}

/// Converts a repository URL and suite to a file name, in the same way as apt names its list files. The
/// scheme is removed and `/` becomes `_`.
pub fn flat_name(url: &str, suite: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let rest = rest.split_once('@').map_or(rest, |(_, rest)| rest);
    format!("{}/dists/{suite}", rest.trim_end_matches('/'))
        .trim_start_matches('/')
        .replace('_', "%5f")
        .replace('/', "_")
}

/// Returns Debian's name for the host architecture.
pub fn native_arch() -> &'static str {
    debian_arch(std::env::consts::ARCH)
}

/// Returns Debian's name for the architecture of new images.
pub fn target_arch() -> &'static str {
    debian_arch(vagga_base::platform::target())
}

fn debian_arch(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "i386",
        "arm" => "armhf",
        "powerpc64" => "ppc64el",
        "loongarch64" => "loong64",
        other => other,
    }
}

/// Returns the path of a `file:` URL, or `None` for other URLs.
pub fn local_path(url: &str) -> Option<&Path> {
    let rest = url.strip_prefix("file:")?;
    let rest = rest
        .strip_prefix("//")
        .filter(|r| r.starts_with('/'))
        .unwrap_or(rest);
    rest.starts_with('/').then(|| Path::new(rest))
}

#[cfg(test)]
mod tests {
    use super::super::host::tests::host;
    use super::*;

    fn urls(mirrors: &[AptMirror]) -> Vec<&str> {
        mirrors.iter().map(|m| m.main.url.as_str()).collect()
    }

    #[test]
    fn prefers_configured_then_host_then_default_mirror() {
        let host = host(
            "debian",
            "deb https://download.example.com/linux/debian bookworm stable\n\
             deb http://repo.example.com/zabbix/6.0/debian bookworm main\n\
             deb http://ftp.example.org/debian bookworm-updates main\n\
             deb http://security.example.org/debian-security bookworm-security main\n",
        );
        let debian = |configured, host: &HostAptConfig| {
            candidates(AptDistroFamily::Debian, "trixie", configured, host, "amd64")
        };
        let m = debian(None, &host);
        assert_eq!(
            urls(&m),
            ["http://ftp.example.org/debian", DEBIAN_MIRROR, DEBIAN_EOL_MIRROR]
        );
        assert_eq!(m[0].security.url, "http://security.example.org/debian-security");
        let m = debian(Some("file:/srv/repo/"), &host);
        assert_eq!(urls(&m), ["file:/srv/repo"]);
        assert_eq!(m[0].security.url, "file:/srv/repo");
        let m = debian(Some("https://m/debian"), &host);
        assert_eq!(m[0].security.url, "https://m/debian-security");
        let m = debian(None, &HostAptConfig::default());
        assert_eq!(urls(&m), [DEBIAN_MIRROR, DEBIAN_EOL_MIRROR]);
        assert!(m[0].security.url.ends_with("/debian-security"));
        assert!(!m[0].main.frozen && m[1].main.frozen && m[1].security.frozen);
        let ubuntu = |arch| candidates(AptDistroFamily::Ubuntu, "noble", None, &host, arch);
        assert_eq!(urls(&ubuntu("amd64")), [UBUNTU_MIRROR, UBUNTU_EOL_MIRROR]);
        assert_eq!(urls(&ubuntu("arm64")), [UBUNTU_PORTS_MIRROR, UBUNTU_EOL_MIRROR]);
    }

    /// Ubuntu's main archive has arm64 packages since 25.10.
    #[test]
    fn ubuntu_arm64_archive_depends_on_release() {
        let main = host(
            "ubuntu",
            "deb http://m/ubuntu questing main\ndeb http://m/ubuntu questing-updates main\n",
        );
        let first = |codename, host: &HostAptConfig, arch| {
            let all = candidates(AptDistroFamily::Ubuntu, codename, None, host, arch);
            all[0].main.url.clone()
        };
        assert_eq!(first("questing", &main, "arm64"), "http://m/ubuntu");
        assert_eq!(first("noble", &main, "arm64"), UBUNTU_PORTS_MIRROR);
        assert_eq!(first("questing", &main, "riscv64"), UBUNTU_PORTS_MIRROR);
        let ports = host(
            "ubuntu",
            "deb http://m/ubuntu-ports noble main\ndeb http://m/ubuntu-ports noble-updates main\n",
        );
        assert_eq!(first("noble", &ports, "arm64"), "http://m/ubuntu-ports");
        assert_eq!(first("noble", &ports, "amd64"), UBUNTU_MIRROR);
    }

    #[test]
    fn snapshot_mirrors_are_frozen() {
        let at = |url| AptMirror::from_url(AptDistroFamily::Debian, url, false);
        let m = at("http://s/archive/debian/20250520T000000Z/");
        assert!(m.main.frozen && m.security.frozen);
        assert_eq!(
            m.security.url,
            "http://s/archive/debian-security/20250520T000000Z"
        );
        assert!(!at("http://s/archive/debian/20250520").main.frozen);
    }

    #[test]
    fn lists_update_and_security_suites() {
        let m = AptMirror::from_url(AptDistroFamily::Debian, "http://m/debian", false);
        let names = |family, codename| -> Vec<String> {
            archives(family, codename, &m)
                .into_iter()
                .map(|a| a.suite)
                .collect()
        };
        assert_eq!(
            names(AptDistroFamily::Debian, "trixie"),
            ["trixie", "trixie-updates", "trixie-security"]
        );
        assert_eq!(names(AptDistroFamily::Debian, "buster")[2], "buster/updates");
        assert_eq!(names(AptDistroFamily::Debian, "sid"), ["sid"]);
        assert_eq!(names(AptDistroFamily::Ubuntu, "noble")[2], "noble-security");
    }

    #[test]
    fn converts_urls_to_file_names_and_paths() {
        assert_eq!(flat_name("http://u:p@m/debian/", "sid"), "m_debian_dists_sid");
        assert_eq!(flat_name("file:/srv/a_b", "x"), "file:_srv_a%5fb_dists_x");
        assert_eq!(local_path("file:///srv/x"), Some(Path::new("/srv/x")));
        assert_eq!(local_path("file:/srv/x"), Some(Path::new("/srv/x")));
        assert_eq!(local_path("http://x"), None);
    }
}
