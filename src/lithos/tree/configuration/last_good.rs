//! Stores the last valid configuration in `RUNTIME/last-good/entries.json`. A restarted `lithos_tree` falls
//! back to it for configuration files that are invalid.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use common::daemon::last_good;
use common::log_rotation::RotationRulesBySandbox;
use sys::fs::replace;

use crate::tree::lifecycle::{
    ConfigReadResult, ContainerSupervisionStateMachine, DesiredDaemonConfig, SandboxConfigReadResults,
};

fn path(runtime: &Path) -> PathBuf {
    runtime.join("last-good/entries.json")
}

/// Saves the supervisor's active configuration to disk.
///
/// If a restarted `lithos_tree` cannot read a configuration file, it uses this saved copy instead. Without
/// the copy, it leaves the affected containers untouched.
pub fn write(runtime: &Path, lifecycle: &ContainerSupervisionStateMachine) -> io::Result<()> {
    last_good::write(&path(runtime), &lifecycle.last_good())
}

/// Reads the saved last valid configuration of each processes file entry, keyed by `SANDBOX/PROCESS`. Returns
/// an empty map if none was saved.
pub fn read(runtime: &Path) -> io::Result<BTreeMap<String, DesiredDaemonConfig>> {
    Ok(last_good::read(&path(runtime))?.unwrap_or_default())
}

/// Adds the previously saved log rotation rules to `rules` for each sandbox that could not be read. Saves the
/// result in `RUNTIME/last-good/rotation.json`.
///
/// Returns the merged rules, and an error message if saving failed.
pub fn merge_rotation_rules(
    runtime: &Path,
    mut rules: RotationRulesBySandbox,
    readings: &SandboxConfigReadResults,
) -> (RotationRulesBySandbox, Option<String>) {
    let path = runtime.join("last-good/rotation.json");
    let text = std::fs::read(&path).unwrap_or_default();
    let previous: RotationRulesBySandbox = serde_json::from_slice(&text).unwrap_or_default();
    let is_unread = |name: &str| match readings {
        ConfigReadResult::Good(sandboxes) => sandboxes
            .get(name)
            .is_some_and(|sandbox| !matches!(sandbox, ConfigReadResult::Good(_))),
        _ => true,
    };
    rules.extend(previous.into_iter().filter(|(name, _)| is_unread(name)));
    let written = serde_json::to_vec(&rules)
        .map_err(io::Error::from)
        .and_then(|new_text| {
            if new_text == text || rules.is_empty() && text.is_empty() {
                Ok(())
            } else {
                replace(&path, &new_text, 0o600)
            }
        });
    let failed = |e: io::Error| {
        format!(
            "cannot save the last good log rotation settings: {e}; check free space and permissions in \
         runtime-dir"
        )
    };
    (rules, written.err().map(failed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::lifecycle::DaemonConfigReadResults;
    use common::log_rotation::LogRotationRule;

    #[test]
    fn saves_and_reads_last_good_configuration() {
        let t = sys::testing::TestTempDir::new();
        std::fs::create_dir(t.0.join("last-good")).unwrap();
        assert!(read(&t.0).unwrap().is_empty());
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        let entries = [(
            "web".to_string(),
            ConfigReadResult::Good(DesiredDaemonConfig::default()),
        )]
        .into();
        lifecycle.configure(
            &ConfigReadResult::Good([("app".to_string(), ConfigReadResult::Good(entries))].into()),
            sys::time::MonotonicTime::ZERO,
        );
        write(&t.0, &lifecycle).unwrap();
        assert_eq!(read(&t.0).unwrap().keys().collect::<Vec<_>>(), ["app/web"]);
        std::fs::write(path(&t.0), "{").unwrap();
        assert!(read(&t.0).is_err());
    }

    #[test]
    fn keeps_rotation_rules_while_sandbox_is_invalid() {
        let t = sys::testing::TestTempDir::new();
        std::fs::create_dir(t.0.join("last-good")).unwrap();
        let rule = LogRotationRule {
            size: Some(5),
            age: None,
            keep: 1,
            has_archive: true,
        };
        let rules: RotationRulesBySandbox = [("app".into(), [("/log".into(), rule)].into())].into();
        let sandbox = |sandbox: ConfigReadResult<DaemonConfigReadResults>| {
            ConfigReadResult::Good([("app".to_string(), sandbox)].into())
        };
        let good = sandbox(ConfigReadResult::Good(DaemonConfigReadResults::new()));
        let none = || RotationRulesBySandbox::new();
        assert_eq!(merge_rotation_rules(&t.0, rules.clone(), &good).0, rules);
        for broken in [
            sandbox(ConfigReadResult::Broken("x".into())),
            ConfigReadResult::Broken("dir".into()),
        ] {
            assert_eq!(merge_rotation_rules(&t.0, none(), &broken).0, rules);
        }
        assert_eq!(
            merge_rotation_rules(&t.0, none(), &good).0,
            none(),
            "mended, without rules"
        );
        assert_eq!(
            merge_rotation_rules(&t.0, none(), &sandbox(ConfigReadResult::Broken("x".into()))).0,
            none()
        );
    }
}
