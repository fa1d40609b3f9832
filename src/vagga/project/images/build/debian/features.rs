//! Maps the tools that build steps for pip, npm and similar package managers require, such as Python or a
//! compiler, to Debian and Ubuntu package names.

use vagga_base::failure::VaggaError;

use super::mirror::AptDistroFamily;
use super::release_quirks;
use crate::images::build::distro::RequiredDistroTool;

/// The Debian or Ubuntu packages that provide a feature, such as Python or a compiler.
#[derive(Debug, PartialEq, Eq)]
pub struct DebianPackagesForTool {
    /// Packages that stay in the image.
    pub runtime: Vec<String>,
    /// Packages that are installed only for the duration of the build.
    pub build: Vec<String>,
}

/// The last Debian and Ubuntu releases that include Python 2 with pip.
const LAST_PYTHON2_RELEASES: (&str, &str) = ("buster", "eoan");

/// Packages that had other names in old releases. Each entry has the current name, the old names, and the
/// last Debian and Ubuntu releases that used the old names. An empty list of old names means that the
/// package's files were part of another package.
const RENAMED_PACKAGES: [(&str, &[&str], (&str, &str)); 7] = [
    ("nodejs", &["nodejs", "nodejs-legacy"], ("stretch", "zesty")),
    ("libnode-dev", &["nodejs-dev"], ("stretch", "cosmic")),
    ("php-cli", &["php5-cli"], ("jessie", "wily")),
    ("php-common", &["php5-common"], ("jessie", "wily")),
    ("php-zip", &[], ("jessie", "wily")),
    ("php-xml", &[], ("jessie", "wily")),
    ("php-dev", &["php5-dev"], ("jessie", "wily")),
];

/// Returns the packages that provide `feature`, a tool such as Python or a compiler, in the release
/// `codename`. Fails if the release no longer ships that tool.
pub fn packages(
    feature: RequiredDistroTool,
    family: AptDistroFamily,
    codename: &str,
) -> Result<DebianPackagesForTool, VaggaError> {
    let (runtime, build): (&[&str], &[&str]) = match feature {
        RequiredDistroTool::BuildTools => (&[], &["build-essential", "ca-certificates"]),
        RequiredDistroTool::Https => (&[], &["ca-certificates"]),
        RequiredDistroTool::Python3 => (&["python3"], &[]),
        RequiredDistroTool::Python3Dev => (&[], &["python3-dev"]),
        RequiredDistroTool::Python2 | RequiredDistroTool::Python2Dev
            if !release_quirks::is_at_most(family, codename, LAST_PYTHON2_RELEASES) =>
        {
            return Err(
                VaggaError::new("Python 2 is not available in current Debian and Ubuntu releases").with_hint(
                    "use !Py3Install, or install an interpreter yourself and set `python-exe` in !PipConfig",
                ),
            );
        }
        RequiredDistroTool::Python2 => (&["python"], &[]),
        RequiredDistroTool::Python2Dev => (
            &[],
            &["build-essential", "ca-certificates", "python-dev", "python-pip"],
        ),
        RequiredDistroTool::Pip3 => (&[], &["python3-pip"]),
        RequiredDistroTool::Node => (&["nodejs", "npm"], &[]),
        RequiredDistroTool::NodeDev => (&[], &["libnode-dev"]),
        RequiredDistroTool::Php => (&["php-cli", "php-common", "php-zip", "php-xml"], &[]),
        RequiredDistroTool::PhpDev => (&[], &["php-dev"]),
        RequiredDistroTool::Composer => (&[], &["composer"]),
        RequiredDistroTool::ComposerToKeep => (&["composer"], &[]),
        RequiredDistroTool::Ruby => (&["ruby"], &[]),
        RequiredDistroTool::RubyDev => (&[], &["ruby-dev"]),
        RequiredDistroTool::Bundler => (&["bundler"], &[]),
        RequiredDistroTool::Git => (&[], &["git", "ca-certificates"]),
        RequiredDistroTool::Mercurial => (&[], &["mercurial", "ca-certificates"]),
    };
    let in_release = |names: &[&str]| -> Vec<String> {
        let named = names.iter().flat_map(|name| {
            let older = RENAMED_PACKAGES.iter().find(|(current_name, _, last)| {
                current_name == name && release_quirks::is_at_most(family, codename, *last)
            });
            older.map_or_else(|| vec![*name], |(_, old_names, _)| old_names.to_vec())
        });
        named.map(str::to_string).collect()
    };
    Ok(DebianPackagesForTool {
        runtime: in_release(runtime),
        build: in_release(build),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_release_specific_package_names() {
        let packages_for = |feature, codename| {
            let found = packages(feature, AptDistroFamily::Ubuntu, codename).map_err(|e| e.message)?;
            Ok::<_, String>([found.runtime, found.build].concat().join(" "))
        };
        assert_eq!(
            packages_for(RequiredDistroTool::Node, "xenial").unwrap(),
            "nodejs nodejs-legacy npm"
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Node, "noble").unwrap(),
            "nodejs npm"
        );
        assert_eq!(
            packages_for(RequiredDistroTool::NodeDev, "bionic").unwrap(),
            "nodejs-dev"
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Php, "trusty").unwrap(),
            "php5-cli php5-common"
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Python2, "bionic").unwrap(),
            "python"
        );
        assert!(
            packages_for(RequiredDistroTool::Python2, "focal")
                .unwrap_err()
                .contains("Python 2")
        );
    }
}
