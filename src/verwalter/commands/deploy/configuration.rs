//! Checks the applications of a configuration before anything is sent.

use verwalter_model::application::copies;
use verwalter_model::application::replica_rules::check_order;
use verwalter_model::distribution::messages::DeployPreflightResponse;
use verwalter_model::distribution::sandbox_rules::{
    ApplicationSettingsByName, SANDBOXES_DIR, validate_directory,
};

use crate::deploy::DeployOptions;

/// Fails if an application is invalid or would be removed without `--remove`.
pub fn check_configuration(
    options: &DeployOptions,
    preflight: &DeployPreflightResponse,
) -> Result<(), String> {
    let dir = options.path.join(SANDBOXES_DIR);
    let applications = validate_directory(&dir)?;
    for (name, settings) in &applications {
        check_replica_nodes(name, &settings.replica_nodes, preflight)
            .map_err(|problem| format!("{}/{name}.yaml: {problem}", dir.display()))?;
    }
    copies::check_configuration(&applications, active_applications(preflight))?;
    for name in &options.removed_applications {
        if applications.contains_key(name) {
            let file = dir.join(format!("{name}.yaml"));
            return Err(format!(
                "cannot remove {name} while it has a sandbox; delete {}",
                file.display()
            ));
        }
        if !dir.is_dir() {
            return Err(format!(
                "cannot remove {name}: the directory \"{}\" is missing; create it, even if it stays empty",
                dir.display()
            ));
        }
    }
    // A configuration without the directory leaves the nodes' sandboxes unchanged.
    let mut existing = preflight.application_data.keys().filter(|_| dir.is_dir());
    let is_wanted =
        |name: &String| applications.contains_key(name) || options.removed_applications.contains(name);
    match existing.find(|name| !is_wanted(name)) {
        Some(name) => Err(format!(
            "the cluster has the application {name}, but the directory \"{}\" does not; restore \
             {name}.yaml, or stop the application and delete its releases with `verwalter apps remove {name}` \
             or `deploy --remove {name}`",
            dir.display()
        )),
        None => Ok(()),
    }
}

/// Checks a change to an existing application. A cluster that is being rebuilt may get its nodes later.
fn check_replica_nodes(
    name: &str,
    nodes: &[String],
    preflight: &DeployPreflightResponse,
) -> Result<(), String> {
    let Some(active) = preflight
        .configuration
        .as_ref()
        .filter(|active| active.applications.contains_key(name))
    else {
        return Ok(());
    };
    let current = &active.applications[name].replica_nodes;
    let is_known = |node: &String| {
        current.contains(node) || *node == preflight.node || preflight.other_nodes.contains_key(node)
    };
    if let Some(node) = nodes.iter().find(|node| !is_known(node)) {
        return Err(format!(
            "`replica-nodes` lists {node:?}, which is not a reachable node; `verwalter nodes` lists the nodes"
        ));
    }
    let has_release = active.startup_fingerprints.contains_key(name);
    check_order(current.iter().enumerate().filter(|_| has_release), nodes)
}

pub fn active_applications(preflight: &DeployPreflightResponse) -> Option<&ApplicationSettingsByName> {
    preflight
        .configuration
        .as_ref()
        .map(|active| &active.applications)
}

/// Returns a line for each application in `--remove`.
pub fn removal_notices(options: &DeployOptions, preflight: &DeployPreflightResponse) -> Vec<String> {
    let settings = |name: &String| active_applications(preflight)?.get(name);
    let is_copy = |name: &String| settings(name).is_some_and(|settings| settings.copy_of.is_some());
    let notice = |name: &String| match preflight.application_data.get(name) {
        None => format!("warning: the cluster has no application {name} to remove"),
        Some(_) if is_copy(name) => format!("removing the copy {name}, and erasing its data"),
        Some(paths) if paths.is_empty() => format!("removing {name}"),
        Some(paths) => {
            let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
            format!(
                "removing {name}; its data stays in {} on the nodes",
                paths.join(", ")
            )
        }
    };
    options.removed_applications.iter().map(notice).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn removal_is_explicit() {
        let dir = TestTempDir::new();
        let mut options = DeployOptions {
            path: dir.0.clone(),
            ..DeployOptions::default()
        };
        let preflight = DeployPreflightResponse {
            application_data: [("shop".into(), vec!["/srv/shop".into()])].into(),
            ..DeployPreflightResponse::default()
        };
        assert_eq!(check_configuration(&options, &preflight), Ok(()));
        fs::create_dir(dir.0.join(SANDBOXES_DIR)).unwrap();
        assert!(
            check_configuration(&options, &preflight)
                .unwrap_err()
                .contains("--remove shop")
        );
        options.removed_applications.insert("shop".into());
        assert_eq!(check_configuration(&options, &preflight), Ok(()));
        assert!(removal_notices(&options, &preflight)[0].contains("/srv/shop"));
    }
}
