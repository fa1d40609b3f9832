//! Maps the features that language build steps require to Debian and Ubuntu package names.

use super::mirror::Family;
use super::releases;
use crate::vagga::build::distro::Feature;
use crate::vagga::failure::Failure;

/// The Debian or Ubuntu packages that provide a feature, such as Python or a compiler.
#[derive(Debug, PartialEq, Eq)]
pub struct Packages {
    /// Packages that stay in the image.
    pub kept: Vec<String>,
    /// Packages that are installed only for the duration of the build.
    pub build: Vec<String>,
}

/// The last Debian and Ubuntu releases that include Python 2 with pip.
const PYTHON2: (&str, &str) = ("buster", "eoan");

/// Packages that had other names in old releases. Each entry has the current name, the old names, and the
/// last Debian and Ubuntu releases that used them. The list of old names is empty if the package was part of
/// another one.
const OLDER: [(&str, &[&str], (&str, &str)); 7] = [
    ("nodejs", &["nodejs", "nodejs-legacy"], ("stretch", "zesty")),
    ("libnode-dev", &["nodejs-dev"], ("stretch", "cosmic")),
    ("php-cli", &["php5-cli"], ("jessie", "wily")),
    ("php-common", &["php5-common"], ("jessie", "wily")),
    ("php-zip", &[], ("jessie", "wily")),
    ("php-xml", &[], ("jessie", "wily")),
    ("php-dev", &["php5-dev"], ("jessie", "wily")),
];

/// Returns the packages that provide `feature` in a release. Fails if the release no longer supports the
/// feature.
pub fn packages(feature: Feature, family: Family, codename: &str) -> Result<Packages, Failure> {
    let (kept, build): (&[&str], &[&str]) = match feature {
        Feature::BuildTools => (&[], &["build-essential", "ca-certificates"]),
        Feature::Https => (&[], &["ca-certificates"]),
        Feature::Python3 => (&["python3"], &[]),
        Feature::Python3Dev => (&[], &["python3-dev"]),
        Feature::Python2 | Feature::Python2Dev if !releases::is_until(family, codename, PYTHON2) => {
            return Err(
                Failure::new("Python 2 is not available in current Debian and Ubuntu releases").with_hint(
                    "use !Py3Install, or install an interpreter yourself and set `python-exe` in !PipConfig",
                ),
            )
        }
        Feature::Python2 => (&["python"], &[]),
        Feature::Python2Dev => (
            &[],
            &["build-essential", "ca-certificates", "python-dev", "python-pip"],
        ),
        Feature::Pip3 => (&[], &["python3-pip"]),
        Feature::Node => (&["nodejs", "npm"], &[]),
        Feature::NodeDev => (&[], &["libnode-dev"]),
        Feature::Php => (&["php-cli", "php-common", "php-zip", "php-xml"], &[]),
        Feature::PhpDev => (&[], &["php-dev"]),
        Feature::Composer => (&[], &["composer"]),
        Feature::ComposerToKeep => (&["composer"], &[]),
        Feature::Ruby => (&["ruby"], &[]),
        Feature::RubyDev => (&[], &["ruby-dev"]),
        Feature::Bundler => (&["bundler"], &[]),
        Feature::Git => (&[], &["git", "ca-certificates"]),
        Feature::Mercurial => (&[], &["mercurial", "ca-certificates"]),
    };
    let in_release = |names: &[&str]| -> Vec<String> {
        let named = names.iter().flat_map(|name| {
            let older = OLDER
                .iter()
                .find(|(today, _, last)| today == name && releases::is_until(family, codename, *last));
            older.map_or_else(|| vec![*name], |(_, then, _)| then.to_vec())
        });
        named.map(str::to_string).collect()
    };
    Ok(Packages {
        kept: in_release(kept),
        build: in_release(build),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_have_the_names_of_their_release() {
        let of = |feature, codename| {
            let found = packages(feature, Family::Ubuntu, codename).map_err(|e| e.message)?;
            Ok::<_, String>([found.kept, found.build].concat().join(" "))
        };
        assert_eq!(of(Feature::Node, "xenial").unwrap(), "nodejs nodejs-legacy npm");
        assert_eq!(of(Feature::Node, "noble").unwrap(), "nodejs npm");
        assert_eq!(of(Feature::NodeDev, "bionic").unwrap(), "nodejs-dev");
        assert_eq!(of(Feature::Php, "trusty").unwrap(), "php5-cli php5-common");
        assert_eq!(of(Feature::Python2, "bionic").unwrap(), "python");
        assert!(of(Feature::Python2, "focal").unwrap_err().contains("Python 2"));
    }
}
