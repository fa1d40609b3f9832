//! Validates the `after` key, which orders the starts and stops of the entries in one processes file.

use lifecycle::order::all_dependencies;

use super::SandboxPolicyViolation;
use crate::config::{ConfiguredProcessKind, ProcessesFileConfig};

/// Checks the `after` key of the entry `name`.
pub fn check_dependencies(processes: &ProcessesFileConfig, name: &str) -> Vec<SandboxPolicyViolation> {
    let after = |name: &str| {
        let entry = processes.get(name).into_iter();
        entry.flat_map(|entry| &entry.after).map(String::as_str)
    };
    let kind = |name: &str| processes.get(name).map(|entry| entry.kind);
    let problem = |dependency| match kind(dependency) {
        _ if kind(name) == Some(ConfiguredProcessKind::Command) => {
            Some("a command starts as soon as `lithos cmd` runs it; remove this key".to_string())
        }
        None => Some(format!(
            "this processes file has no entry {dependency:?}; its entries are: {}",
            Vec::from_iter(processes.keys().map(String::as_str)).join(", ")
        )),
        Some(ConfiguredProcessKind::Command | ConfiguredProcessKind::Job) => Some(format!(
            "{dependency:?} is not a daemon, so it never becomes ready; remove it from the list"
        )),
        Some(_) if all_dependencies(dependency, after).contains(name) => Some(format!(
            "dependency cycle: {name:?} waits for {dependency:?}, which in turn waits for {name:?}; remove one \
             dependency of the cycle"
        )),
        Some(_) => None,
    };
    let problems = after(name).filter_map(problem);
    problems
        .map(|text| SandboxPolicyViolation::new("after", text))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_unknown_names_other_kinds_and_cycles() {
        let entries = [
            ("db", "", ""),
            ("web", "after: [db, a]", ""),
            ("migrate", "kind: Job, after: [db]", ""),
            ("typo", "after: [bd]", "no entry \"bd\""),
            ("late", "after: [migrate]", "not a daemon"),
            ("shell", "kind: Command, after: [db]", "remove this key"),
            ("itself", "after: [itself]", "cycle"),
            ("a", "after: [db, b]", "cycle: \"a\" waits for \"b\""),
            ("b", "after: [c]", "cycle"),
            ("c", "after: [a]", "cycle"),
        ];
        let text = entries.map(|(name, keys, _)| format!("{name}: {{image: i, config: /c, {keys}}}\n"));
        let processes: ProcessesFileConfig = crate::config::parse("p", text.concat().as_bytes()).unwrap();
        for (name, _, expected) in entries {
            let message = super::super::join_violations(&check_dependencies(&processes, name));
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{name}: {message}"
            );
        }
    }
}
