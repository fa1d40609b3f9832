//! Formats the `nft` commands for the chains of verwalter's table.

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

pub(super) fn replace_rules(chain: &str, rules: &[String]) -> String {
    format!("flush chain {TABLE} {chain}\n") + &add_rules(chain, rules)
}
