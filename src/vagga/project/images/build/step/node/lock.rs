//! Inspects and prunes a parsed npm lock file. This module does no I/O.
//!
//! The format is described in the npm documentation under "package-lock.json".

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// Keys of a lock file entry that list its dependencies.
const DEPENDENCY_KEYS: [&str; 4] = [
    "dependencies",
    "devDependencies",
    "optionalDependencies",
    "peerDependencies",
];

/// Returns true if the lock file refers to directories of the project (workspaces, `file:` or `link:`).
pub fn has_local_packages(lock: &Value) -> bool {
    let is_local = |text: Option<&Value>| {
        text.and_then(Value::as_str)
            .is_some_and(|t| t.starts_with("file:") || t.starts_with("link:"))
    };
    let members = |key: &str| lock.get(key).and_then(Value::as_object).into_iter().flatten();
    let linked = members("packages")
        .any(|(_, entry)| entry.get("link") == Some(&Value::Bool(true)) || is_local(entry.get("resolved")));
    linked || members("dependencies").any(|(_, entry)| is_local(entry.get("version")))
}

/// Removes every package that the project does not depend on, directly or transitively, from the lock file.
/// npm would otherwise install these unused packages. Version 1 lock files are left unchanged, because they
/// have no entry for the project itself.
pub fn prune(lock: &mut Value) {
    let Some(packages) = lock.get_mut("packages").and_then(Value::as_object_mut) else {
        return;
    };
    if !packages.contains_key("") {
        return;
    }
    let needed = reachable(packages);
    packages.retain(|path, _| needed.contains(path));
}

/// Returns the keys in the lock file's `packages` map of the project itself and of all its transitive
/// dependencies.
fn reachable(packages: &Map<String, Value>) -> BTreeSet<String> {
    let mut visited = BTreeSet::from([String::new()]);
    let mut pending = vec![String::new()];
    while let Some(path) = pending.pop() {
        for name in packages.get(&path).into_iter().flat_map(dependency_names) {
            if let Some(next) = resolve(packages, &path, name)
                && visited.insert(next.clone())
            {
                pending.push(next);
            }
        }
    }
    visited
}

fn dependency_names(entry: &Value) -> impl Iterator<Item = &String> {
    DEPENDENCY_KEYS
        .iter()
        .filter_map(|key| entry.get(key)?.as_object())
        .flat_map(Map::keys)
}

/// Resolves the dependency `name` of the package at `from`. Searches the package's own `node_modules` first,
/// then the `node_modules` of each enclosing package.
fn resolve(packages: &Map<String, Value>, from: &str, name: &str) -> Option<String> {
    let mut dir = from;
    loop {
        let path = match dir {
            "" => format!("node_modules/{name}"),
            _ => format!("{dir}/node_modules/{name}"),
        };
        if packages.contains_key(&path) {
            return Some(path);
        }
        if dir.is_empty() {
            return None;
        }
        dir = dir
            .rsplit_once("node_modules/")
            .map_or("", |(outer, _)| outer)
            .trim_end_matches('/');
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn detects_local_packages() {
        assert!(has_local_packages(
            &json!({"packages": {"node_modules/x": {"link": true}}})
        ));
        assert!(has_local_packages(
            &json!({"packages": {"node_modules/x": {"resolved": "file:../x"}}})
        ));
        assert!(has_local_packages(
            &json!({"dependencies": {"x": {"version": "file:x"}}})
        ));
        assert!(!has_local_packages(
            &json!({"packages": {"": {}}, "dependencies": {"x": {"version": "1.0.0"}}})
        ));
        assert!(!has_local_packages(&json!(null)));
    }

    #[test]
    fn prune_removes_unreachable_packages() {
        let depends_on = |names: &[&str]| {
            let map: Map<_, _> = names.iter().map(|n| (n.to_string(), json!("*"))).collect();
            json!({ "dependencies": map })
        };
        let mut lock = json!({"packages": {
            "": depends_on(&["a", "@s/b", "missing"]),
            "node_modules/a": depends_on(&["c", "d"]),
            "node_modules/a/node_modules/c": depends_on(&["d", "a"]),
            "node_modules/@s/b": depends_on(&["c"]),
            "node_modules/c": {},
            "node_modules/d": {},
            "node_modules/d/node_modules/c": {},
            "node_modules/e": depends_on(&["a"]),
        }});
        prune(&mut lock);
        let remaining: Vec<&String> = lock["packages"].as_object().unwrap().keys().collect();
        assert_eq!(
            remaining,
            [
                "",
                "node_modules/@s/b",
                "node_modules/a",
                "node_modules/a/node_modules/c",
                "node_modules/c",
                "node_modules/d",
            ]
        );
        let mut old = json!({"lockfileVersion": 1, "dependencies": {"x": {}}});
        prune(&mut old);
        assert!(old["dependencies"].get("x").is_some());
    }
}
