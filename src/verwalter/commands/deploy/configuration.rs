//! Checks the applications of a configuration before anything is sent.

use common::lithos_config::sandbox::SandboxConfig;
use verwalter_model::application::copies;
use verwalter_model::application::replica_rules::check_order;
use verwalter_model::distribution::messages::{require_upgrade, require_version, DeployPreflightResponse};
use verwalter_model::distribution::sandbox_rules::{
    parse_directory, validate_directory, ApplicationSettingsByName, SANDBOXES_DIR,
};

use crate::deploy::DeployOptions;

/// Fails if an application is invalid, needs newer nodes, or would be removed without `--remove`.
pub fn check_configuration(
    options: &DeployOptions,
    preflight: &DeployPreflightResponse,
) -> Result<(), String> {
    let dir = options.path.join(SANDBOXES_DIR);
    let sandboxes = parse_directory(&dir)?;
    if let Some(setting) = sandboxes.iter().find_map(setting_since_0_16) {
        let nodes = preflight.nodes_before_0_16.clone();
        require_version("0.16.0", nodes.unwrap_or([preflight.node.clone()].into()))
            .map_err(|reason| format!("{}: {setting}: {reason}", dir.display()))?;
    }
    if let Some(setting) = sandboxes.iter().find_map(setting_since_0_13) {
        require_0_13(preflight).map_err(|reason| format!("{}: {setting}: {reason}", dir.display()))?;
    }
    if let Some(setting) = sandboxes.iter().find_map(setting_since_0_12) {
        require_0_12(preflight).map_err(|reason| format!("{}: {setting}: {reason}", dir.display()))?;
    }
    let applications = validate_directory(&dir)?;
    let outdated = match &preflight.outdated_nodes {
        Some(nodes) => Vec::from_iter(nodes.iter().cloned()).join(", "),
        None => preflight.node.clone(),
    };
    if !applications.is_empty() && !outdated.is_empty() {
        return Err(outdated_error(&outdated));
    }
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
        return Err(format!("`replica-nodes` lists {node:?}, which is not a reachable node; `verwalter nodes` lists the nodes"));
    }
    let has_release = active.startup_fingerprints.contains_key(name);
    check_order(current.iter().enumerate().filter(|_| has_release), nodes)
}

/// Returns a setting for which a node with 0.11 would reject the whole sandbox.
fn setting_since_0_12(sandbox: &SandboxConfig) -> Option<&'static str> {
    let mut routes = sandbox.application.iter().flat_map(|found| found.domains.keys());
    if !sandbox.max_rlimits.is_empty() {
        Some("max-rlimits")
    } else if !sandbox.sites.is_empty() {
        Some("sites")
    } else {
        routes
            .any(|route| route.contains('/'))
            .then_some("a domain with a path")
    }
}

/// Returns a setting for which a node with 0.12 would reject the whole sandbox.
fn setting_since_0_13(sandbox: &SandboxConfig) -> Option<&'static str> {
    let application = sandbox.application.as_ref()?;
    let settings = [
        ("ports", !application.ports.is_empty()),
        ("replica-nodes", !application.replica_nodes.is_empty()),
        ("unlogged", sandbox.sites.values().any(|site| site.unlogged)),
        ("backup", application.backup.is_some()),
        ("maintenance", application.maintenance.is_some()),
        (
            "a wildcard domain",
            application.domains.keys().any(|domain| domain.starts_with('*')),
        ),
        (
            "certificate",
            sandbox.sites.values().any(|site| site.certificate.is_some()),
        ),
        (
            "keep-alive",
            sandbox.sites.values().any(|site| site.keep_alive.is_some()),
        ),
    ];
    settings
        .into_iter()
        .find(|(_, is_used)| *is_used)
        .map(|(name, _)| name)
}

fn setting_since_0_16(sandbox: &SandboxConfig) -> Option<&'static str> {
    let own_proxy = sandbox.application.as_ref()?.own_proxy.then_some("own-proxy");
    own_proxy.or(sandbox.is_copy().then_some("copy-of"))
}

pub fn active_applications(preflight: &DeployPreflightResponse) -> Option<&ApplicationSettingsByName> {
    preflight
        .configuration
        .as_ref()
        .map(|active| &active.applications)
}

pub fn require_0_12(preflight: &DeployPreflightResponse) -> Result<(), String> {
    require_upgrade(
        preflight
            .nodes_before_0_12
            .clone()
            .unwrap_or([preflight.node.clone()].into()),
    )
}

pub fn require_0_13(preflight: &DeployPreflightResponse) -> Result<(), String> {
    let nodes = preflight.nodes_before_0_13.clone();
    require_version("0.13.0", nodes.unwrap_or([preflight.node.clone()].into()))
}

pub fn require_0_14(preflight: &DeployPreflightResponse) -> Result<(), String> {
    let nodes = preflight.nodes_before_0_14.clone();
    require_version("0.14.0", nodes.unwrap_or([preflight.node.clone()].into()))
}

pub fn outdated_error(nodes: &str) -> String {
    format!("applications need verwalter 0.11.0 or later on every node; upgrade {nodes} first")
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
    fn a_setting_needs_nodes_that_can_read_it() {
        let dir = TestTempDir::new();
        fs::create_dir(dir.0.join(SANDBOXES_DIR)).unwrap();
        let options = DeployOptions {
            path: dir.0.clone(),
            ..DeployOptions::default()
        };
        let preflight = DeployPreflightResponse {
            nodes_before_0_12: Some(["alpha".into()].into()),
            nodes_before_0_13: Some(["alpha".into(), "beta".into()].into()),
            ..DeployPreflightResponse::default()
        };
        for (sandbox, expected) in [
            ("sites: {a.org: {compress: true}}", "upgrade alpha first"),
            (
                "application: {ports: {1883: broker}}",
                "upgrade alpha, beta first",
            ),
            ("application: {maintenance: Soon}", "upgrade alpha, beta first"),
        ] {
            fs::write(dir.0.join("sandboxes/shop.yaml"), sandbox).unwrap();
            let error = check_configuration(&options, &preflight).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn removal_is_explicit_and_old_nodes_are_named() {
        let dir = TestTempDir::new();
        let mut options = DeployOptions {
            path: dir.0.clone(),
            ..DeployOptions::default()
        };
        let preflight = DeployPreflightResponse {
            outdated_nodes: Some(["beta".into()].into()),
            application_data: [("shop".into(), vec!["/srv/shop".into()])].into(),
            ..DeployPreflightResponse::default()
        };
        assert_eq!(check_configuration(&options, &preflight), Ok(()));
        fs::create_dir(dir.0.join(SANDBOXES_DIR)).unwrap();
        assert!(check_configuration(&options, &preflight)
            .unwrap_err()
            .contains("--remove shop"));
        options.removed_applications.insert("shop".into());
        assert_eq!(check_configuration(&options, &preflight), Ok(()));
        assert!(removal_notices(&options, &preflight)[0].contains("/srv/shop"));
        let sandbox = "bridged-network: {bridge: app-1, network: 10.1.0.0/16}\napplication: {}";
        fs::write(dir.0.join("sandboxes/blog.yaml"), sandbox).unwrap();
        assert!(check_configuration(&options, &preflight)
            .unwrap_err()
            .contains("upgrade beta"));
    }
}
