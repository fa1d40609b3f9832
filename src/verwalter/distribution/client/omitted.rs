//! Handles configuration deployments that omit a directory that exists on the cluster.
//!
//! Git does not track empty directories, so removing the last key also removes `keys/`. However, scripts also
//! deploy parts of a configuration on purpose. An omitted directory is therefore left unchanged and reported,
//! unless the operator has clearly removed `keys/`.

use crate::verwalter::distribution::messages::DeployPreflightResponse;

/// Name of the configuration directory that holds the deploy keys.
pub const KEYS_DIR: &str = "keys";

/// Decides whether a configuration deployment without a `keys/` directory is meant to revoke all deploy keys.
/// If so, `keys/` must be sent as an empty directory. `sent` lists the directories in the deployment.
///
/// Fails if it is unclear whether the operator has removed `keys/` or is deploying only part of the
/// configuration.
pub fn revokes_all_keys(sent: &[String], preflight: &DeployPreflightResponse) -> Result<bool, String> {
    let is_sent = |name: &str| sent.iter().any(|sent| sent == name);
    if is_sent(KEYS_DIR) || !preflight.directories.contains_key(KEYS_DIR) {
        return Ok(false);
    }
    let newest = preflight.newest.as_ref().map(|newest| &newest.directories);
    let origin = match &preflight.deployed_together {
        Some(origins) => origins.get(KEYS_DIR),
        // A node that runs release 0.10.0 does not report which deployment provided `keys/`. Use its newest
        // deployment, if that one contained `keys/`.
        None => newest.filter(|names| names.iter().any(|name| name == KEYS_DIR)),
    };
    let is_ambiguous = match origin {
        Some(origin) if origin.iter().any(|name| is_sent(name)) => {
            let omitted: Vec<&String> = origin
                .iter()
                .filter(|name| *name != KEYS_DIR && !is_sent(name))
                .collect();
            if omitted.iter().all(|name| files(preflight, name).is_empty()) {
                return Ok(true);
            }
            // Other directories may be missing because their last file was deleted. However, a complete
            // configuration always has `scheduler/`, so a deployment without it is clearly partial.
            !omitted.iter().any(|name| *name == "scheduler")
        }
        // `keys/` was last deployed together with none of the directories that are sent now. The keys
        // therefore come from a different source tree and stay unchanged.
        Some(_) => false,
        None => preflight.deployed_together.is_none() && newest.is_some() && is_sent("scheduler"),
    };
    let keys = files(preflight, KEYS_DIR);
    if is_ambiguous && !keys.is_empty() {
        return Err(format!(
            "keys/ is missing, but {} has {}; to revoke all deploy keys, create an empty keys/ directory \
             (in git, add keys/.gitkeep); to keep them, pass --partial",
            preflight.node,
            keys.join(", ")
        ));
    }
    Ok(false)
}

/// Returns a notice for each directory that the deployment omits and that has files on the node.
pub fn notices(sent: &[String], preflight: &DeployPreflightResponse) -> Vec<String> {
    let omitted = preflight.directories.keys().filter(|name| !sent.contains(name));
    let notice = |name: &String| {
        let remaining = files(preflight, name);
        if remaining.is_empty() {
            return None;
        }
        Some(format!(
            "{name}: not sent, keeping {} (an empty {name}/ would remove everything)",
            remaining.join(", ")
        ))
    };
    omitted.filter_map(notice).collect()
}

/// Returns the top-level entries of a directory on the node, except hidden ones such as `.gitkeep`.
fn files<'a>(preflight: &'a DeployPreflightResponse, directory: &str) -> Vec<&'a str> {
    let listing = preflight.directories.get(directory).into_iter().flatten();
    let paths = listing.flat_map(|listing| listing.keys()).map(String::as_str);
    paths
        .filter(|path| !path.is_empty() && !path.starts_with('.') && !path.contains('/'))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verwalter::distribution::manifest::tests::sample_manifest;

    const ALL: &str = "keys sandboxes scheduler templates";
    const ALL_BUT_KEYS: &str = "sandboxes scheduler templates";

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(String::from).collect()
    }

    /// Returns a sample response to the client's first request, which describes the receiving node. The node
    /// has one file in each configuration directory, and its newest deployment contained the directories
    /// `deployed`.
    fn sample_preflight(deployed: &str) -> DeployPreflightResponse {
        let listing = |name: String| (name, Some([("ci.yaml".to_string(), String::new())].into()));
        let mut newest = sample_manifest("v1");
        newest.directories = names(deployed);
        DeployPreflightResponse {
            directories: names(ALL).into_iter().map(listing).collect(),
            deployed_together: Some(
                names(deployed)
                    .into_iter()
                    .map(|name| (name, names(deployed)))
                    .collect(),
            ),
            newest: Some(newest),
            ..DeployPreflightResponse::default()
        }
    }

    #[test]
    fn keys_are_revoked_only_when_nothing_else_is_missing() {
        // `None` means that an error is expected.
        for (deployed, sent, expected) in [
            (ALL, ALL, Some(false)),
            (ALL, ALL_BUT_KEYS, Some(true)),
            ("keys sandboxes", "sandboxes", Some(true)),
            (ALL, "templates", Some(false)),
            ("keys", ALL_BUT_KEYS, Some(false)),
            (ALL_BUT_KEYS, ALL_BUT_KEYS, Some(false)),
            (ALL, "scheduler templates", None),
        ] {
            let found = revokes_all_keys(&names(sent), &sample_preflight(deployed));
            assert_eq!(found.ok(), expected, "{deployed} -> {sent}");
        }
    }

    #[test]
    fn an_old_node_with_keys_of_unknown_origin_needs_a_decision() {
        let old_node = |deployed| DeployPreflightResponse {
            deployed_together: None,
            ..sample_preflight(deployed)
        };
        assert_eq!(revokes_all_keys(&names(ALL_BUT_KEYS), &old_node(ALL)), Ok(true));
        let error = revokes_all_keys(&names(ALL_BUT_KEYS), &old_node(ALL_BUT_KEYS)).unwrap_err();
        assert!(
            error.contains("ci.yaml") && error.contains("--partial"),
            "{error}"
        );
    }
}
