//! Selects dependency groups from a parsed `package.json` and its lock file. This module does no I/O.

use std::collections::BTreeSet;

use serde_json::Value;

use super::lock;
use crate::images::build::step::VaggaError;

/// The dependency groups of a `package.json`, such as `devDependencies`. Each item holds whether the group is
/// to be installed, and the group's JSON key.
pub type NpmDependencyGroups = [(bool, &'static str)];

/// Returns the package names and version specifiers in one dependency group of a `package.json`, such as
/// `devDependencies`, sorted bytewise.
///
/// If the group is a JSON array, the result is empty. This applies to `bundledDependencies`, which only lists
/// names that must also appear in `dependencies`.
pub fn entries(package: &Value, group: &str) -> Result<Vec<(String, String)>, String> {
    match package.get(group) {
        None | Some(Value::Null | Value::Array(_) | Value::Bool(_)) => Ok(Vec::new()),
        Some(Value::Object(map)) => Ok(map
            .iter()
            .map(|(name, spec)| (name.clone(), spec.as_str().unwrap_or("*").to_string()))
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()),
        Some(_) => Err(format!(
            "{group:?} in the package.json file must be a JSON object that maps package names to versions"
        )),
    }
}

/// Returns `NAME@SPEC` for every package in the `package.json` dependency groups that `groups` enables,
/// without duplicates.
pub fn specs(package: &Value, groups: &NpmDependencyGroups) -> Result<Vec<String>, VaggaError> {
    let mut all: Vec<String> = Vec::new();
    for (_, group) in groups.iter().filter(|(enabled, _)| *enabled) {
        let entries = entries(package, group).map_err(VaggaError::new)?;
        for (name, spec) in entries {
            let text = format!("{name}@{spec}");
            if !all.contains(&text) {
                all.push(text);
            }
        }
    }
    Ok(all)
}

/// Returns `NAME@SPEC` for every package that Yarn may install.
pub fn all_specs(package: &Value) -> Vec<String> {
    let groups = ["dependencies", "devDependencies", "optionalDependencies"];
    let entries = groups.iter().filter_map(|group| entries(package, group).ok());
    entries
        .flatten()
        .map(|(name, spec)| format!("{name}@{spec}"))
        .collect()
}

/// Removes the dependency groups that `groups` disables, such as `devDependencies`, from both `package.json`
/// and the lock file. Also removes the `scripts` of `package.json`, which cannot run without the project's
/// files.
pub fn select_groups(mut package: Value, mut lock: Value, groups: &NpmDependencyGroups) -> (Value, Value) {
    let root = lock
        .get_mut("packages")
        .and_then(|packages| packages.get_mut(""))
        .and_then(Value::as_object_mut);
    for object in package.as_object_mut().into_iter().chain(root) {
        object.remove("scripts");
        for (_, group) in groups.iter().filter(|(enabled, _)| !enabled) {
            object.remove(*group);
        }
    }
    lock::prune(&mut lock);
    (package, lock)
}

/// Returns true if npm fetches the package with Git: `git+https://…`, `git://…`, `github:user/repo` or
/// `user/repo`, optionally prefixed with `NAME@`.
pub fn is_git_spec(spec: &str) -> bool {
    const SCHEMES: [&str; 6] = ["git+", "git://", "git@", "github:", "gitlab:", "bitbucket:"];
    let is_git = |source: &str| SCHEMES.iter().any(|s| source.starts_with(s));
    let source = match spec.strip_prefix('@') {
        _ if is_git(spec) => spec,
        Some(scoped) => scoped.split_once('@').map_or("", |(_, source)| source),
        None => spec.split_once('@').map_or(spec, |(_, source)| source),
    };
    let source = source.split_once('#').map_or(source, |(source, _)| source);
    let local = source.starts_with(['.', '/', '~', '@']) || source.contains(':');
    is_git(source) || (!local && source.matches('/').count() == 1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::npm_dependencies::NpmDependenciesStep;
    use super::*;

    fn production_step() -> NpmDependenciesStep {
        NpmDependenciesStep {
            file: "package.json".into(),
            package: true,
            dev: false,
            peer: false,
            bundled: true,
            optional: false,
        }
    }

    fn package() -> Value {
        json!({
            "scripts": {"prepare": "x"},
            "dependencies": {"b": "^1", "a": {}},
            "devDependencies": {"jest": "29"},
            "bundledDependencies": ["b"],
        })
    }

    #[test]
    fn specs_include_only_enabled_groups() {
        assert_eq!(
            specs(&package(), &production_step().groups()).unwrap(),
            ["a@*", "b@^1"]
        );
        let all = NpmDependenciesStep {
            dev: true,
            ..production_step()
        };
        assert_eq!(
            specs(&package(), &all.groups()).unwrap(),
            ["a@*", "b@^1", "jest@29"]
        );
        assert!(specs(&json!({"dependencies": 1}), &production_step().groups()).is_err());
    }

    #[test]
    fn removes_disabled_groups_from_manifest_and_lock_file() {
        let lock = json!({"packages": {"": package(), "node_modules/jest": {"dev": true}}});
        let (package, lock) = select_groups(package(), lock, &production_step().groups());
        assert_eq!(lock["packages"], json!({ "": package }));
        assert_eq!(package.get("devDependencies"), None);
        assert_eq!(package.get("scripts"), None);
        assert!(package.get("dependencies").is_some() && package.get("bundledDependencies").is_some());
        // Values that are not JSON objects are passed through, so that npm reports the error.
        assert_eq!(
            select_groups(json!([]), json!(1), &production_step().groups()),
            (json!([]), json!(1))
        );
    }

    #[test]
    fn recognizes_git_specs() {
        for git in [
            "git://h/x.git",
            "git+https://h/x",
            "git+ssh://git@h/x",
            "x@git+https://h/x#v1",
            "@a/b@github:u/r",
            "u/r",
            "x@u/r#semver:^1",
        ] {
            assert!(is_git_spec(git), "{git}");
        }
        for plain in [
            "x",
            "x@^1.0",
            "@a/b",
            "@a/b@1",
            "x@npm:@a/b@1",
            "./x/y",
            "x@file:../y",
            "https://h/x.tgz",
        ] {
            assert!(!is_git_spec(plain), "{plain}");
        }
    }
}
