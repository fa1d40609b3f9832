//! Maps the features that language build steps require to Alpine package names.

use std::collections::HashSet;

use super::repository;
use crate::vagga::build::distro::Feature;
use crate::vagga::failure::Failure;

/// The Alpine packages that provide a feature, such as Python or a compiler.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Packages {
    /// Packages that stay in the image.
    pub kept: Vec<String>,
    /// Packages that are installed only for the duration of the build.
    pub build: Vec<String>,
}

/// PHP extensions that Alpine ships as separate packages.
const PHP_PARTS: [&str; 9] = [
    "openssl", "phar", "pdo", "dom", "zip", "mbstring", "iconv", "curl", "ctype",
];

/// Returns the packages that provide `feature` in Alpine `version`. `names` lists all packages in the
/// repositories.
pub fn packages<'a>(
    feature: Feature,
    version: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<Packages, Failure> {
    let kept = |list: &[&str]| {
        Ok(Packages {
            kept: strings(list),
            build: Vec::new(),
        })
    };
    let build = |list: &[&str]| {
        Ok(Packages {
            kept: Vec::new(),
            build: strings(list),
        })
    };
    match feature {
        Feature::BuildTools => build(&["build-base", "ca-certificates"]),
        Feature::Https => build(&["ca-certificates"]),
        Feature::Python3 => kept(&["python3"]),
        Feature::Python3Dev => build(&["python3-dev"]),
        // pip was part of the `python3` package up to Alpine v3.11.
        Feature::Pip3
            if repository::numbers(version).is_some_and(|v| v < (3, 12))
                && !names.any(|n| n == "py3-pip") =>
        {
            build(&[])
        }
        Feature::Pip3 => build(&["py3-pip"]),
        Feature::Python2 | Feature::Python2Dev => python2(feature, &names.collect()),
        Feature::Node if lacks_npm(version) => Err(Failure::new(format!(
            "vagga does not support npm on Alpine {version} (use >= v3.9)"
        ))),
        Feature::Node => kept(&["nodejs", "npm"]),
        Feature::NodeDev => build(&["nodejs-dev"]),
        Feature::Php => {
            let php = newest_php(names)?;
            let parts = PHP_PARTS.iter().map(|part| format!("{php}-{part}"));
            Ok(Packages {
                kept: std::iter::once(php.clone()).chain(parts).collect(),
                build: Vec::new(),
            })
        }
        Feature::PhpDev => {
            let php = newest_php(names)?;
            Ok(Packages {
                kept: Vec::new(),
                build: vec![format!("{php}-dev")],
            })
        }
        Feature::Composer => build(&["composer"]),
        Feature::ComposerToKeep => kept(&["composer"]),
        Feature::Bundler => kept(&["ruby-bundler"]),
        Feature::Ruby => kept(&["ruby"]),
        Feature::RubyDev => build(&["ruby-dev"]),
        Feature::Git => build(&["git", "ca-certificates"]),
        Feature::Mercurial => build(&["mercurial", "ca-certificates"]),
    }
}

/// Returns whether `version` is an old Alpine release (before v3.9) in which npm crashes.
pub fn lacks_npm(version: &str) -> bool {
    repository::numbers(version).is_some_and(|v| v < (3, 9))
}

/// Returns the Python 2 packages of an old Alpine release. The interpreter package was called `python` up to
/// v3.4.
fn python2(feature: Feature, names: &HashSet<&str>) -> Result<Packages, Failure> {
    let named = |list: [&'static str; 2]| list.into_iter().find(|name| names.contains(name));
    let Some(python) = named(["python2", "python"]) else {
        return Err(
            Failure::new("Python 2 is not available in current Alpine releases").with_hint(
                "use !Py3Install, or install an interpreter yourself and set `python-exe` in !PipConfig",
            ),
        );
    };
    if feature == Feature::Python2 {
        return Ok(Packages {
            kept: strings(&[python]),
            build: Vec::new(),
        });
    }
    let mut build = strings(&["build-base", "ca-certificates"]);
    build.push(format!("{python}-dev"));
    build.extend(named(["py2-pip", "py-pip"]).map(str::to_string));
    Ok(Packages {
        kept: Vec::new(),
        build,
    })
}

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(ToString::to_string).collect()
}

/// Returns the newest PHP package in `names`, for example `php84` from `php83`, `php84` and `php84-dom`.
fn newest_php<'a>(names: impl Iterator<Item = &'a str>) -> Result<String, Failure> {
    names
        .filter_map(|name| name.strip_prefix("php")?.parse::<u32>().ok())
        .max()
        .map(|number| format!("php{number}"))
        .ok_or_else(|| {
            Failure::new("PHP is not available in the container's package repositories")
                .with_hint("add `- !Repo community` before this step")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_have_packages() {
        let names = ["php7", "php83", "php84", "php84-dom", "phpx"];
        let of = |feature, version| packages(feature, version, names.into_iter());
        assert_eq!(of(Feature::Https, "v3.22").unwrap().build, ["ca-certificates"]);
        assert_eq!(of(Feature::Pip3, "v3.22").unwrap().build, ["py3-pip"]);
        assert_eq!(of(Feature::Pip3, "v3.5").unwrap(), Packages::default());
        assert_eq!(
            of(Feature::Php, "edge").unwrap().kept[..2],
            ["php84", "php84-openssl"]
        );
        assert_eq!(of(Feature::PhpDev, "edge").unwrap().build, ["php84-dev"]);
        assert!(packages(Feature::Php, "edge", std::iter::empty()).is_err());
        assert!(of(Feature::Python2, "v3.22").is_err());
        let old = |feature| packages(feature, "v3.5", ["python2", "python2-dev", "py2-pip"].into_iter());
        assert_eq!(old(Feature::Python2).unwrap().kept, ["python2"]);
        let build = old(Feature::Python2Dev).unwrap().build;
        assert_eq!(build[2..], ["python2-dev", "py2-pip"]);
        assert!(of(Feature::Node, "v3.8")
            .unwrap_err()
            .message
            .contains("npm on Alpine v3.8 (use >= v3.9)"));
        assert_eq!(of(Feature::Node, "edge").unwrap().kept, ["nodejs", "npm"]);
    }
}
