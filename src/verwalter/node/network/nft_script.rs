//! Formats the `nft` commands for the chains of verwalter's table.

use std::collections::BTreeMap;

pub const TABLE_NAME: &str = "verwalter";
pub(super) const TABLE: &str = "inet verwalter";

pub(super) fn chain(name: &str, hook: Option<(&str, &str, i32)>, rules: &[String]) -> String {
    let hook = hook.map_or(String::new(), |(kind, hook, priority)| {
        format!(" {{ type {kind} hook {hook} priority {priority}; }}")
    });
    format!("add chain {TABLE} {name}{hook}\n") + &add_rules(name, rules)
}

fn add_rules(chain: &str, rules: &[String]) -> String {
    let lines = rules
        .iter()
        .map(|rule| format!("add rule {TABLE} {chain} {rule}\n"));
    lines.collect::<Vec<_>>().concat()
}

/// The rules of some chains, by the name of the chain.
pub type ChainRules = BTreeMap<String, Vec<String>>;

/// Returns a script that replaces the rules of the `wanted` chains which differ from the `loaded` ones.
pub fn replace_changed(loaded: &ChainRules, wanted: &ChainRules) -> String {
    let changed = wanted
        .iter()
        .filter(|(name, rules)| loaded.get(*name) != Some(rules));
    String::from_iter(
        changed.map(|(name, rules)| format!("flush chain {TABLE} {name}\n") + &add_rules(name, rules)),
    )
}
