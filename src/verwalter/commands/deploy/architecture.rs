//! Compares the CPU architecture of a release's images with that of the nodes before anything is uploaded.
//!
//! The check skips erofs and squashfs files, and images with several architectures. A mismatch in those causes "Exec
//! format error" on the node.

use std::path::Path;

use common::image::architecture;
use common::image::layout::{ImageBlockLayout, ImageFileKind};
use sys::path::ConfinedRootDir;
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::messages::DeployPreflightResponse;

/// Returns the architecture of the image at `path`. It is unknown for a squashfs or erofs file.
pub fn of_image(path: &Path, layout: &ImageBlockLayout) -> Option<&'static str> {
    let executables = layout.entries.iter().filter(|entry| {
        matches!(entry.kind, ImageFileKind::File { .. }) && entry.attributes.mode & 0o111 != 0
    });
    let root = ConfinedRootDir::open(path).ok()?;
    architecture::detect(&root, executables.map(|entry| entry.path.as_path()))
}

/// Returns whether an image and its base image at `base_path` have programs for different architectures.
pub fn is_mixed(top: Option<&str>, base: Option<&str>, base_path: &Path) -> bool {
    let base = base.or_else(|| architecture::of_base_system(&ConfinedRootDir::open(base_path).ok()?));
    top.zip(base).is_some_and(|(top, base)| top != base)
}

/// Returns the architecture for which a workstation with the architecture `host` builds the next release.
///
/// This is `host` if a node may have that architecture, or if the nodes differ. [`check_nodes`] then decides.
pub fn for_build<'a>(preflight: &'a DeployPreflightResponse, host: &'a str) -> &'a str {
    let nodes = &preflight.architectures;
    let Some(first) = nodes.values().find(|name| !name.is_empty()) else {
        return host;
    };
    // An application that runs under emulation keeps its architecture, because database files can depend on it.
    let mut deployed = preflight
        .newest
        .iter()
        .flat_map(|release| release.architectures.values());
    let emulates_host = |node: &String| {
        preflight
            .emulated_architectures
            .get(node)
            .is_some_and(|all| all.contains(host))
    };
    let is_emulated = deployed.any(|name| name == host) && nodes.keys().all(emulates_host);
    if is_emulated || nodes.values().any(|name| name != first) {
        host
    } else {
        first
    }
}

/// Fails if an image cannot run on the nodes that may be scheduled to run it.
///
/// The built-in scheduler places an application on any node, so all nodes must match. A custom scheduler can
/// select nodes by architecture, so one matching node is enough, and the others cause the returned warnings.
pub fn check_nodes(
    release: &SignedReleaseManifest,
    preflight: &DeployPreflightResponse,
) -> Result<Vec<String>, String> {
    let nodes = &preflight.architectures;
    let mut warnings = Vec::new();
    for (image, required) in &release.manifest.architectures {
        let mismatches: Vec<_> = nodes
            .iter()
            .filter(|(_, actual)| !actual.is_empty() && *actual != required)
            .filter(|(node, _)| {
                !preflight
                    .emulated_architectures
                    .get(*node)
                    .is_some_and(|emulated| emulated.contains(required))
            })
            .collect();
        let Some((node, actual)) = mismatches.first() else {
            continue;
        };
        let problem = format!(
            "image {image} is built for {required} and cannot run on {} of {} nodes ({node} is {actual})",
            mismatches.len(),
            nodes.len()
        );
        if mismatches.len() == nodes.len() {
            return Err(format!(
                "{problem}; build and deploy it on a host with the nodes' architecture, such as a CI runner. \
                 With vagga, remove the `platform`, `arch` or download that selects {required}"
            ));
        }
        if release.processes().is_some() {
            return Err(format!(
                "{problem}; an application needs the same architecture on all nodes, so remove the other \
                 nodes from the cluster"
            ));
        }
        warnings.push(format!(
            "warning: {problem}; the scheduler must select nodes by their `architecture`"
        ));
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use verwalter_model::distribution::manifest::ReleaseManifest;
    use verwalter_model::testing::application_manifest;
    use verwalter_model::testing::{keys, sample_manifest};

    use super::*;

    fn check_arm_image(mut manifest: ReleaseManifest, nodes: &[&str]) -> Result<Vec<String>, String> {
        manifest.architectures = [(manifest.images[0].name.clone(), "aarch64".into())].into();
        let names = ["alpha", "beta"].map(String::from).into_iter();
        let preflight = DeployPreflightResponse {
            architectures: names.zip(nodes.iter().map(|name| name.to_string())).collect(),
            ..DeployPreflightResponse::default()
        };
        let release = SignedReleaseManifest::new(manifest, &keys()[0]).unwrap();
        check_nodes(&release, &preflight)
    }

    #[test]
    fn builds_use_the_common_architecture_unless_the_application_is_emulated() {
        let mut preflight = DeployPreflightResponse::default();
        assert_eq!(for_build(&preflight, "aarch64"), "aarch64");
        preflight.architectures.insert("alpha".into(), "x86_64".into());
        preflight
            .emulated_architectures
            .insert("alpha".into(), ["aarch64".to_string()].into());
        assert_eq!(for_build(&preflight, "aarch64"), "x86_64");

        let mut mixed = preflight.clone();
        mixed.architectures.insert("beta".into(), "aarch64".into());
        assert_eq!(for_build(&mixed, "aarch64"), "aarch64");

        let newest = preflight.newest.insert(sample_manifest("v1"));
        newest.architectures.insert("app".into(), "aarch64".into());
        assert_eq!(for_build(&preflight, "aarch64"), "aarch64");
        preflight.emulated_architectures.clear();
        assert_eq!(for_build(&preflight, "aarch64"), "x86_64");
    }

    #[test]
    fn a_custom_scheduler_needs_one_node_that_may_match() {
        let check = |nodes| check_arm_image(sample_manifest("v1"), nodes);
        assert_eq!(check(&[]), Ok(Vec::new()));
        assert_eq!(check(&["aarch64", ""]), Ok(Vec::new()));
        assert!(check(&["aarch64", "x86_64"]).unwrap()[0].contains("1 of 2 nodes (beta is x86_64)"));
        assert_eq!(check(&["", "x86_64"]).unwrap().len(), 1);
        assert!(check(&["x86_64", "x86_64"]).unwrap_err().contains("CI runner"));
    }

    #[test]
    fn an_application_needs_all_nodes_to_match() {
        let check = |nodes| check_arm_image(application_manifest("v1", serde_json::json!({})), nodes);
        assert_eq!(check(&["aarch64", "aarch64"]), Ok(Vec::new()));
        assert!(
            check(&["aarch64", "x86_64"])
                .unwrap_err()
                .contains("on all nodes")
        );
    }
}
