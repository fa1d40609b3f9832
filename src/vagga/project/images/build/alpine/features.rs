//! Maps the tools that build steps for pip, npm and similar package managers require, such as Python or a
//! compiler, to Alpine package names.

use std::collections::HashSet;

use vagga_base::failure::VaggaError;

use super::repository;
use crate::images::build::distro::RequiredDistroTool;

/// The Alpine packages that provide a feature, such as Python or a compiler.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AlpinePackagesForTool {
    /// Packages that stay in the image.
    pub runtime: Vec<String>,
    /// Packages that are installed only for the duration of the build.
    pub build: Vec<String>,
}

/// PHP extensions that Alpine ships as separate packages.
const PHP_EXTENSIONS: [&str; 9] = [
    "openssl", "phar", "pdo", "dom", "zip", "mbstring", "iconv", "curl", "ctype",
];

/// Returns the Alpine packages that provide `feature`, a tool such as Python or a compiler, in Alpine release
/// `version`. `names` lists all packages in the repositories.
pub fn packages<'a>(
    feature: RequiredDistroTool,
    version: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<AlpinePackagesForTool, VaggaError> {
    let runtime = |list: &[&str]| {
        Ok(AlpinePackagesForTool {
            runtime: strings(list),
            build: Vec::new(),
        })
    };
    let build = |list: &[&str]| {
        Ok(AlpinePackagesForTool {
            runtime: Vec::new(),
            build: strings(list),
        })
    };
    match feature {
        RequiredDistroTool::BuildTools => build(&["build-base", "ca-certificates"]),
        RequiredDistroTool::Https => build(&["ca-certificates"]),
        RequiredDistroTool::Python3 => runtime(&["python3"]),
        RequiredDistroTool::Python3Dev => build(&["python3-dev"]),
        // pip was part of the `python3` package up to Alpine v3.11.
        RequiredDistroTool::Pip3
            if repository::parse_major_minor(version).is_some_and(|v| v < (3, 12))
                && !names.any(|n| n == "py3-pip") =>
        {
            build(&[])
        }
        RequiredDistroTool::Pip3 => build(&["py3-pip"]),
        RequiredDistroTool::Python2 | RequiredDistroTool::Python2Dev => python2(feature, &names.collect()),
        RequiredDistroTool::Node if lacks_npm(version) => Err(VaggaError::new(format!(
            "vagga does not support npm on Alpine {version} (use >= v3.9)"
        ))),
        RequiredDistroTool::Node => runtime(&["nodejs", "npm"]),
        RequiredDistroTool::NodeDev => build(&["nodejs-dev"]),
        RequiredDistroTool::Php => {
            let php = newest_php(names)?;
            let parts = PHP_EXTENSIONS.iter().map(|part| format!("{php}-{part}"));
            Ok(AlpinePackagesForTool {
                runtime: std::iter::once(php.clone()).chain(parts).collect(),
                build: Vec::new(),
            })
        }
        RequiredDistroTool::PhpDev => {
            let php = newest_php(names)?;
            Ok(AlpinePackagesForTool {
                runtime: Vec::new(),
                build: vec![format!("{php}-dev")],
            })
        }
        RequiredDistroTool::Composer => build(&["composer"]),
        RequiredDistroTool::ComposerToKeep => runtime(&["composer"]),
        RequiredDistroTool::Bundler => runtime(&["ruby-bundler"]),
        RequiredDistroTool::Ruby => runtime(&["ruby"]),
        RequiredDistroTool::RubyDev => build(&["ruby-dev"]),
        RequiredDistroTool::Git => build(&["git", "ca-certificates"]),
        RequiredDistroTool::Mercurial => build(&["mercurial", "ca-certificates"]),
    }
}

/// Returns whether `version` is an old Alpine release (before v3.9) in which npm crashes.
pub fn lacks_npm(version: &str) -> bool {
    repository::parse_major_minor(version).is_some_and(|v| v < (3, 9))
}

/// Returns the Python 2 packages of an old Alpine release. The interpreter package was called `python` up to
/// v3.4.
fn python2(feature: RequiredDistroTool, names: &HashSet<&str>) -> Result<AlpinePackagesForTool, VaggaError> {
    let first_available = |list: [&'static str; 2]| list.into_iter().find(|name| names.contains(name));
    let Some(python) = first_available(["python2", "python"]) else {
        return Err(
            VaggaError::new("Python 2 is not available in current Alpine releases").with_hint(
                "use !Py3Install, or install an interpreter yourself and set `python-exe` in !PipConfig",
            ),
        );
    };
    if feature == RequiredDistroTool::Python2 {
        return Ok(AlpinePackagesForTool {
            runtime: strings(&[python]),
            build: Vec::new(),
        });
    }
    let mut build = strings(&["build-base", "ca-certificates"]);
    build.push(format!("{python}-dev"));
    build.extend(first_available(["py2-pip", "py-pip"]).map(str::to_string));
    Ok(AlpinePackagesForTool {
        runtime: Vec::new(),
        build,
    })
}

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(ToString::to_string).collect()
}

/// Returns the newest PHP package in `names`, for example `php84` from `php83`, `php84` and `php84-dom`.
fn newest_php<'a>(names: impl Iterator<Item = &'a str>) -> Result<String, VaggaError> {
    names
        .filter_map(|name| name.strip_prefix("php")?.parse::<u32>().ok())
        .max()
        .map(|number| format!("php{number}"))
        .ok_or_else(|| {
            VaggaError::new("PHP is not available in the container's package repositories")
                .with_hint("add `- !Repo community` before this step")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_features_to_packages() {
        let names = ["php7", "php83", "php84", "php84-dom", "phpx"];
        let packages_for = |feature, version| packages(feature, version, names.into_iter());
        assert_eq!(
            packages_for(RequiredDistroTool::Https, "v3.22").unwrap().build,
            ["ca-certificates"]
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Pip3, "v3.22").unwrap().build,
            ["py3-pip"]
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Pip3, "v3.5").unwrap(),
            AlpinePackagesForTool::default()
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Php, "edge").unwrap().runtime[..2],
            ["php84", "php84-openssl"]
        );
        assert_eq!(
            packages_for(RequiredDistroTool::PhpDev, "edge").unwrap().build,
            ["php84-dev"]
        );
        assert!(packages(RequiredDistroTool::Php, "edge", std::iter::empty()).is_err());
        assert!(packages_for(RequiredDistroTool::Python2, "v3.22").is_err());
        let old = |feature| packages(feature, "v3.5", ["python2", "python2-dev", "py2-pip"].into_iter());
        assert_eq!(old(RequiredDistroTool::Python2).unwrap().runtime, ["python2"]);
        let build = old(RequiredDistroTool::Python2Dev).unwrap().build;
        assert_eq!(build[2..], ["python2-dev", "py2-pip"]);
        assert!(
            packages_for(RequiredDistroTool::Node, "v3.8")
                .unwrap_err()
                .message
                .contains("npm on Alpine v3.8 (use >= v3.9)")
        );
        assert_eq!(
            packages_for(RequiredDistroTool::Node, "edge").unwrap().runtime,
            ["nodejs", "npm"]
        );
    }
}
