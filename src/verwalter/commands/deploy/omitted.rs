//! Handles configuration deployments that omit a directory that exists on the cluster.
//!
//! A directory can be missing for two reasons. Git does not track empty directories, so removing the last
//! deploy key also removes `keys/`. Scripts also deploy parts of a configuration on purpose. An omitted
//! directory is therefore reported and left unchanged on the nodes, unless the operator has clearly removed
//! `keys/`.

use verwalter_model::distribution::messages::DeployPreflightResponse;

/// Name of the configuration directory that holds the deploy keys.
pub const KEYS_DIR: &str = "keys";

/// Decides whether a configuration deployment without a `keys/` directory is meant to revoke all deploy keys.
/// If so, `keys/` must be sent as an empty directory. `sent` lists the directories in the deployment.
///
/// Fails if it is unclear whether the operator has removed `keys/` or is deploying only part of the
/// configuration. The error is a warning for the operator.
pub fn revokes_all_keys(sent: &[String], preflight: &DeployPreflightResponse) -> Result<bool, String> {
    let is_sent = |name: &str| sent.iter().any(|sent| sent == name);
    if is_sent(KEYS_DIR) || !preflight.directories.contains_key(KEYS_DIR) {
        return Ok(false);
    }
    let origin = preflight
        .deployed_together
        .as_ref()
        .and_then(|origins| origins.get(KEYS_DIR));
    let is_ambiguous = match origin {
        Some(origin) if origin.iter().any(|name| is_sent(name)) => {
            let omitted: Vec<&String> = origin
                .iter()
                .filter(|name| *name != KEYS_DIR && !is_sent(name))
                .collect();
            if omitted.iter().all(|name| files(preflight, name).is_empty()) {
                return Ok(true);
            }
            // Decide whether the deployment is a complete configuration. A complete configuration may lack a
            // directory whose last file was deleted, but it always has `scheduler/`. A deployment without
            // `scheduler/` is therefore partial.
            !omitted.iter().any(|name| *name == "scheduler")
        }
        // The deployment that last provided `keys/` contained none of the directories that are being sent
        // now. The deploy keys therefore come from a different source tree, and they stay unchanged.
        _ => false,
    };
    let keys = files(preflight, KEYS_DIR);
    if is_ambiguous && !keys.is_empty() {
        return Err(format!(
            "keys/ is missing, but {} has {} in its keys/ directory, and these deploy keys stay valid; to \
             revoke them all, create an empty keys/ directory (in git, add keys/.gitkeep); to keep them \
             without this warning, pass --partial",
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

/// Returns the names of the top-level entries that the receiving node has in the configuration directory
/// `directory`. Hidden entries such as `.gitkeep` are left out.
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

    const ALL: &str = "keys sandboxes scheduler templates";
    const ALL_BUT_KEYS: &str = "sandboxes scheduler templates";

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(String::from).collect()
    }

    /// Returns a sample of the information that a node sends to the client before a deployment. The sample
    /// node has one file in each configuration directory. `deployed` lists the directories that its newest
    /// deployment contained.
    fn sample_preflight(deployed: &str) -> DeployPreflightResponse {
        let listing = |name: String| (name, Some([("ci.yaml".to_string(), String::new())].into()));
        DeployPreflightResponse {
            directories: names(ALL).into_iter().map(listing).collect(),
            deployed_together: Some(
                names(deployed)
                    .into_iter()
                    .map(|name| (name, names(deployed)))
                    .collect(),
            ),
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
}
