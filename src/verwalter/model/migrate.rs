//! Interprets the manifests of earlier releases. They are signed, so they are never rewritten.
//!
//! Until 0.16, vagga had several sets of deployment rules, and a manifest names its set in the variable `rules`.
//! A manifest of 0.11 has no such variable. The `migrate` modules of the crates above this one read old schedules
//! and backups.

use common::application::process::RULES_VARIABLE;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::distribution::manifest::ReleaseManifest;
use crate::distribution::messages::ApplicationReleaseHistory;

/// New releases keep this value as a format marker, because the leaders and clients of 0.16 read it.
pub const CURRENT_RULES: &str = "0.14";
const UNRECORDED_RULES: &str = "0.11";
const OLDER_RULES: [&str; 3] = [UNRECORDED_RULES, "0.12", "0.13"];

pub fn recorded_rules(manifest: &ReleaseManifest) -> Option<&str> {
    manifest.variables.get(RULES_VARIABLE)?.as_str()
}

fn has_older_rules(manifest: &ReleaseManifest) -> bool {
    recorded_rules(manifest).is_none_or(|rules| OLDER_RULES.contains(&rules))
}

/// Reads the variable `rules` as whether instance numbers may change. The rules of 0.11 promised fixed numbers.
pub fn may_renumber<'de, D: Deserializer<'de>>(rules: D) -> Result<bool, D::Error> {
    Ok(Option::<String>::deserialize(rules)?.is_some_and(|rules| rules != UNRECORDED_RULES))
}

/// Gives the current rules to a new release whose file names none, unless the application still has older ones.
pub fn record_rules(manifest: &mut ReleaseManifest, history: &ApplicationReleaseHistory) {
    let versions = history
        .rollout
        .iter()
        .flat_map(|rollout| [&rollout.from, &rollout.to]);
    let active = Vec::from_iter(versions.filter_map(|version| history.release(version)));
    let rules = match active.last() {
        Some(target) if active.iter().all(|release| has_older_rules(release)) => recorded_rules(target),
        _ => Some(CURRENT_RULES),
    };
    if let Some(rules) = rules {
        manifest
            .variables
            .entry(RULES_VARIABLE)
            .or_insert(Value::from(rules));
    }
}

/// Refuses a deployment that would return from the current rules to older ones, which only a client of 0.16 can
/// request. A rollback restores the rules together with everything else.
pub fn check_rules(manifest: &ReleaseManifest, running: &ReleaseManifest) -> Result<(), String> {
    let is_deployment = manifest.release().kind.repeated_version().is_none();
    if is_deployment && has_older_rules(manifest) && !has_older_rules(running) {
        return Err(format!(
            "nothing was deployed, because the release has older deployment rules than {} runs with; delete \
             `rules` from the deploy file, or upgrade vagga and verwalter on this computer",
            manifest.application
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::distribution::release::{Release, ReleaseKind};
    use crate::testing::sample_manifest;

    fn with_rules(version: &str, rules: Option<&str>) -> ReleaseManifest {
        let mut manifest = sample_manifest(version);
        manifest
            .variables
            .extend(rules.map(|rules| (RULES_VARIABLE.into(), rules.into())));
        manifest
    }

    #[test]
    fn only_a_rollback_returns_to_older_rules() {
        let current = with_rules("v2", Some("0.14"));
        for rules in [None, Some("0.11"), Some("0.12")] {
            let mut older = with_rules("v3", rules);
            assert_eq!(check_rules(&current, &older), Ok(()));
            assert_eq!(check_rules(&older, &older), Ok(()));
            assert!(
                check_rules(&older, &current)
                    .unwrap_err()
                    .contains("upgrade vagga")
            );
            older
                .variables
                .extend(Release::from(ReleaseKind::Rollback("v1".into())).encode());
            assert_eq!(check_rules(&older, &current), Ok(()));
        }
    }

    #[test]
    fn a_release_file_gets_the_current_rules_unless_older_ones_run() {
        let releases = [("v3", Some("0.14")), ("v2", Some("0.12")), ("v1", None)];
        let releases = releases.map(|(version, rules)| with_rules(version, rules));
        for (rollout, expected) in [
            (json!(null), Some("0.14")),
            (json!({"from": "v1", "to": "v1"}), None),
            (json!({"from": "v2", "to": "v2"}), Some("0.12")),
            (json!({"from": "v3", "to": "v1"}), Some("0.14")),
        ] {
            let history = json!({"releases": releases, "rollout": rollout, "available": [], "status": {}});
            let mut manifest = with_rules("v4", None);
            record_rules(&mut manifest, &serde_json::from_value(history).unwrap());
            assert_eq!(recorded_rules(&manifest), expected, "{rollout}");
        }
    }
}
