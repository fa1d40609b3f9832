//! Stores the last valid configuration in `RUNTIME/last-good/entries.json`. A restarted `lithos_tree` falls
//! back to it for configuration files that are invalid.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::daemon::last_good;
use crate::lithos::log::rotation::Rules;
use crate::lithos::tree::lifecycle::{Entry, Lifecycle, Reading, Readings};
use crate::sys::fs::replace;

fn path(runtime: &Path) -> PathBuf {
    runtime.join("last-good/entries.json")
}

/// Saves the state machine's active configuration.
///
/// Without this file, the next `lithos_tree` leaves containers untouched if their configuration is
/// unreadable.
pub fn write(runtime: &Path, lifecycle: &Lifecycle) -> io::Result<()> {
    last_good::write(&path(runtime), &lifecycle.last_good())
}

/// Reads the saved entries, keyed by `SANDBOX/PROCESS`. Returns an empty map if the file does not exist.
pub fn read(runtime: &Path) -> io::Result<BTreeMap<String, Entry>> {
    Ok(last_good::read(&path(runtime))?.unwrap_or_default())
}

/// Extends `rules` with the previous log rotation rules of the sandboxes that could not be read, and saves
/// the result in `RUNTIME/last-good/rotation.json`.
///
/// Returns the merged rules, and an error message if saving failed.
pub fn rotation(runtime: &Path, mut rules: Rules, readings: &Readings) -> (Rules, Option<String>) {
    let path = runtime.join("last-good/rotation.json");
    let text = std::fs::read(&path).unwrap_or_default();
    let former: Rules = serde_json::from_slice(&text).unwrap_or_default();
    let is_broken = |name: &str| match readings {
        Reading::Broken(_) => true,
        Reading::Good(sandboxes) => matches!(sandboxes.get(name), Some(Reading::Broken(_))),
    };
    rules.extend(former.into_iter().filter(|(name, _)| is_broken(name)));
    let written = serde_json::to_vec(&rules)
        .map_err(io::Error::from)
        .and_then(|now| match now == text || rules.is_empty() && text.is_empty() {
            true => Ok(()),
            false => replace(&path, &now, 0o600),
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
    use crate::lithos::log::rotation::Rule;
    use crate::lithos::tree::lifecycle::Entries;

    #[test]
    fn what_was_good_is_kept_over_the_death_of_the_tree() {
        let t = crate::sys::fs::tests::Temp::new();
        std::fs::create_dir(t.0.join("last-good")).unwrap();
        assert!(read(&t.0).unwrap().is_empty());
        let mut lifecycle = Lifecycle::new(1);
        let entries = [("web".to_string(), Reading::Good(Entry::default()))].into();
        lifecycle.configure(
            &Reading::Good([("app".to_string(), Reading::Good(entries))].into()),
            0,
        );
        write(&t.0, &lifecycle).unwrap();
        assert_eq!(read(&t.0).unwrap().keys().collect::<Vec<_>>(), ["app/web"]);
        std::fs::write(path(&t.0), "{").unwrap();
        assert!(read(&t.0).is_err());
    }

    #[test]
    fn rules_of_rotation_stay_while_a_sandbox_is_broken() {
        let t = crate::sys::fs::tests::Temp::new();
        std::fs::create_dir(t.0.join("last-good")).unwrap();
        let rule = Rule {
            size: Some(5),
            age: None,
            keep: 1,
        };
        let rules: Rules = [("app".into(), [("/log".into(), rule)].into())].into();
        let sandbox = |sandbox: Reading<Entries>| Reading::Good([("app".to_string(), sandbox)].into());
        let good = sandbox(Reading::Good(Entries::new()));
        let none = || Rules::new();
        assert_eq!(rotation(&t.0, rules.clone(), &good).0, rules);
        for broken in [
            sandbox(Reading::Broken("x".into())),
            Reading::Broken("dir".into()),
        ] {
            assert_eq!(rotation(&t.0, none(), &broken).0, rules);
        }
        assert_eq!(rotation(&t.0, none(), &good).0, none(), "mended, without rules");
        assert_eq!(
            rotation(&t.0, none(), &sandbox(Reading::Broken("x".into()))).0,
            none()
        );
    }
}
