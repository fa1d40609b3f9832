//! A table of the ways in which older Debian and Ubuntu releases differ from current ones. Releases that are
//! not listed, including names such as `stable` and `sid`, are treated as current.

use super::mirror::AptDistroFamily;

/// Properties that vary between Debian or Ubuntu releases and affect bootstrapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DebianReleaseQuirks {
    version: &'static str,
    codename: &'static str,
    /// Major and minor version of the release's apt, which determines the formats that it supports.
    apt_version: (u8, u8),
    /// Whether `/bin`, `/sbin` and `/lib` are symlinks into `/usr`.
    usr_layout: UsrDirLayout,
    /// Suffix that is appended to the codename to name the security suite.
    security_suffix: &'static str,
    /// The CPU architectures that this release has on `archive.ubuntu.com`. All others are on
    /// `ports.ubuntu.com`.
    main_archive_arches: &'static [&'static str],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UsrDirLayout {
    /// `/bin` and `/usr/bin` are separate directories. Packages may install different files in each, or a
    /// symlink from one to the other.
    Split,
    Merged,
}
use UsrDirLayout::{Merged, Split};

const CURRENT_RELEASE: DebianReleaseQuirks = DebianReleaseQuirks {
    version: "",
    codename: "",
    apt_version: (u8::MAX, 0),
    usr_layout: Merged,
    security_suffix: "-security",
    main_archive_arches: &["amd64", "i386", "arm64"],
};

const OLD_DEBIAN_RELEASES: [DebianReleaseQuirks; 4] = [
    debian("7", "wheezy", (0, 9), Split),
    debian("8", "jessie", (1, 0), Split),
    debian("9", "stretch", (1, 4), Split),
    debian("10", "buster", (1, 8), Merged),
];

const OLD_UBUNTU_RELEASES: [DebianReleaseQuirks; 27] = [
    ubuntu("12.04", "precise", (0, 8), Split),
    ubuntu("12.10", "quantal", (0, 9), Split),
    ubuntu("13.04", "raring", (0, 9), Split),
    ubuntu("13.10", "saucy", (0, 9), Split),
    ubuntu("14.04", "trusty", (1, 0), Split),
    ubuntu("14.10", "utopic", (1, 0), Split),
    ubuntu("15.04", "vivid", (1, 0), Split),
    ubuntu("15.10", "wily", (1, 0), Split),
    ubuntu("16.04", "xenial", (1, 2), Split),
    ubuntu("16.10", "yakkety", (1, 3), Split),
    ubuntu("17.04", "zesty", (1, 4), Split),
    ubuntu("17.10", "artful", (1, 5), Split),
    ubuntu("18.04", "bionic", (1, 6), Split),
    ubuntu("18.10", "cosmic", (1, 7), Split),
    ubuntu("19.04", "disco", (1, 8), Merged),
    ubuntu("19.10", "eoan", (1, 9), Merged),
    ubuntu("20.04", "focal", (2, 0), Merged),
    ubuntu("20.10", "groovy", (2, 1), Merged),
    ubuntu("21.04", "hirsute", (2, 2), Merged),
    ubuntu("21.10", "impish", (2, 3), Merged),
    ubuntu("22.04", "jammy", (2, 4), Merged),
    ubuntu("22.10", "kinetic", (2, 5), Merged),
    ubuntu("23.04", "lunar", (2, 6), Merged),
    ubuntu("23.10", "mantic", (2, 7), Merged),
    ubuntu("24.04", "noble", (2, 7), Merged),
    ubuntu("24.10", "oracular", (2, 9), Merged),
    ubuntu("25.04", "plucky", (3, 0), Merged),
];

const fn debian(
    version: &'static str,
    codename: &'static str,
    apt: (u8, u8),
    usr: UsrDirLayout,
) -> DebianReleaseQuirks {
    DebianReleaseQuirks {
        version,
        codename,
        apt_version: apt,
        usr_layout: usr,
        security_suffix: "/updates",
        ..CURRENT_RELEASE
    }
}

const fn ubuntu(
    version: &'static str,
    codename: &'static str,
    apt: (u8, u8),
    usr: UsrDirLayout,
) -> DebianReleaseQuirks {
    DebianReleaseQuirks {
        version,
        codename,
        apt_version: apt,
        usr_layout: usr,
        main_archive_arches: &["amd64", "i386"],
        ..CURRENT_RELEASE
    }
}

fn table(family: AptDistroFamily) -> &'static [DebianReleaseQuirks] {
    match family {
        AptDistroFamily::Debian => &OLD_DEBIAN_RELEASES,
        AptDistroFamily::Ubuntu => &OLD_UBUNTU_RELEASES,
    }
}

/// Returns the release-specific properties of `codename`, such as its apt version. An unknown codename gets
/// the properties of current releases.
pub fn quirks(family: AptDistroFamily, codename: &str) -> &'static DebianReleaseQuirks {
    let mut releases = table(family).iter();
    releases
        .find(|r| r.codename == codename)
        .unwrap_or(&CURRENT_RELEASE)
}

/// Returns whether the release `codename` is at most as new as the release `last`. `last` is a pair of a
/// Debian codename and an Ubuntu codename, and `family` selects which one is compared.
pub fn is_at_most(family: AptDistroFamily, codename: &str, last: (&str, &str)) -> bool {
    let position = |name| table(family).iter().position(|r| r.codename == name);
    let last = match family {
        AptDistroFamily::Debian => last.0,
        AptDistroFamily::Ubuntu => last.1,
    };
    position(codename).is_some_and(|index| Some(index) <= position(last))
}

/// Returns the codename of an Ubuntu `version` such as `16.04` or `16.04.7`.
pub fn ubuntu_codename(version: &str) -> Option<&'static str> {
    let rest_of = |r: &DebianReleaseQuirks| version.strip_prefix(r.version).map(str::to_string);
    let matches_version =
        |r: &&DebianReleaseQuirks| rest_of(r).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    OLD_UBUNTU_RELEASES
        .iter()
        .find(matches_version)
        .map(|r| r.codename)
}

/// Queries about the features of a release. The minimum apt version for each feature comes from
/// sources.list(5), apt-key(8) and apt-transport-https(1).
impl DebianReleaseQuirks {
    /// Returns whether apt supports `*.sources` files and the `signed-by` option.
    pub fn reads_deb822(&self) -> bool {
        self.apt_version >= (1, 1)
    }

    /// Returns whether apt supports ASCII-armored keys.
    pub fn reads_armored_keys(&self) -> bool {
        self.apt_version >= (1, 4)
    }

    /// Returns the extra packages that apt needs for HTTPS repositories.
    pub fn packages_for_https(&self) -> &'static [&'static str] {
        if self.apt_version >= (1, 5) {
            &[]
        } else {
            &["apt-transport-https"]
        }
    }

    /// Returns whether `/bin`, `/sbin` and `/lib` should be symlinks into `/usr`.
    pub fn has_merged_usr(&self) -> bool {
        self.usr_layout == Merged
    }

    /// Returns the name of the security updates suite for `codename`.
    pub fn security_suite(&self, codename: &str) -> String {
        format!("{codename}{}", self.security_suffix)
    }

    /// Returns whether Ubuntu's main archive has packages for `arch`.
    pub fn in_main_archive(&self, arch: &str) -> bool {
        self.main_archive_arches.contains(&arch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_releases_support_fewer_apt_features() {
        let capabilities = |family, codename| {
            let t = quirks(family, codename);
            let https = t.packages_for_https().is_empty();
            (
                t.reads_deb822(),
                t.reads_armored_keys(),
                https,
                t.has_merged_usr(),
            )
        };
        assert_eq!(
            capabilities(AptDistroFamily::Ubuntu, "trusty"),
            (false, false, false, false)
        );
        assert_eq!(
            capabilities(AptDistroFamily::Ubuntu, "xenial"),
            (true, false, false, false)
        );
        assert_eq!(
            capabilities(AptDistroFamily::Debian, "stretch"),
            (true, true, false, false)
        );
        assert_eq!(
            capabilities(AptDistroFamily::Ubuntu, "bionic"),
            (true, true, true, false)
        );
        for (family, new) in [
            (AptDistroFamily::Debian, "stable"),
            (AptDistroFamily::Ubuntu, "a-later-one"),
        ] {
            assert_eq!(capabilities(family, new), (true, true, true, true));
        }
        // A codename of one distribution must not match in the other distribution.
        assert_eq!(quirks(AptDistroFamily::Debian, "xenial"), &CURRENT_RELEASE);
    }

    #[test]
    fn compares_releases_by_age() {
        let last = ("stretch", "zesty");
        assert!(
            is_at_most(AptDistroFamily::Ubuntu, "trusty", last)
                && is_at_most(AptDistroFamily::Ubuntu, "zesty", last)
        );
        assert!(
            is_at_most(AptDistroFamily::Debian, "stretch", last)
                && !is_at_most(AptDistroFamily::Debian, "buster", last)
        );
        assert!(
            !is_at_most(AptDistroFamily::Ubuntu, "artful", last)
                && !is_at_most(AptDistroFamily::Ubuntu, "stretch", last)
        );
    }

    #[test]
    fn maps_ubuntu_versions_to_codenames() {
        assert_eq!(ubuntu_codename("14.04.3"), Some("trusty"));
        assert_eq!(ubuntu_codename("24.04"), Some("noble"));
        assert_eq!(ubuntu_codename("14.0"), None);
        assert_eq!(ubuntu_codename("14.041"), None);
        assert_eq!(ubuntu_codename(""), None);
    }
}
