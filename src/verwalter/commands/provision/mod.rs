//! Commands that set up servers and create applications.
//!
//! `setup` and `new` run on the owner's workstation. `prepare` runs on a node.

pub mod apply;
mod backup_nodes;
pub mod cluster_backup;
pub mod cluster_dir;
pub mod clusters;
mod console_domain;
mod firewall;
mod host_firewall;
pub mod key_files;
mod members;
pub mod mesh_command;
mod migration;
pub mod new;
mod node_programs;
mod off_site;
mod operating_system;
mod plan;
pub mod prepare;
pub mod quorum;
mod rebuild;
pub mod remove_node;
pub mod rotate_key;
mod sandbox;
pub mod server;
pub mod setup;
mod ssh;
pub mod vagga_settings;
mod wait;
mod webhook;
mod yaml_edit;

use std::fs;
use std::path::Path;

use crate::cli::output::print;
use crate::sys::fs::{remove_tree, replace};

pub fn print_line(line: &str) {
    // A closed stdout must not interrupt a change halfway.
    let _ = print(&format!("{line}\n"));
}

pub fn confirm() -> Result<(), String> {
    let _ = print("Continue? [y/N] ");
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed; answer yes, or pass --yes".into()),
    }
}

/// Atomically replaces the file at `path`, and creates its directory if necessary.
pub(super) fn write_file(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| replace(path, text.as_bytes(), mode))
        .map_err(|e| {
            format!(
                "cannot write {}: {e}; check the permissions and the free space",
                path.display()
            )
        })
}

/// Returns the content of the file at `path`, or `None` if it does not exist.
pub(super) fn read_optional(path: &Path) -> Result<Option<String>, String> {
    match fs::read_to_string(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        result => result
            .map(Some)
            .map_err(|e| format!("cannot read {}: {e}", path.display())),
    }
}

/// Removes a file or a directory tree, if it exists.
pub(super) fn remove_path(path: &Path) -> Result<(), String> {
    match remove_tree(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {e}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Formats `text` as a YAML string.
fn yaml_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn yaml_list(items: &[String]) -> String {
    let items: Vec<String> = items.iter().map(|item| yaml_string(item)).collect();
    format!("[{}]", items.join(", "))
}

/// Sets the top-level `key` of the YAML document `text`, and keeps all other lines with their comments.
/// `value` is the text after the colon.
fn with_yaml_key(text: &str, key: &str, value: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let is_key = |line: &&str| line.split(':').next().unwrap_or_default().replace('_', "-") == key;
    let start = lines.iter().position(is_key).unwrap_or(lines.len());
    let is_nested = |line: &&str| line.starts_with([' ', '-', ']', '}']);
    let rest = lines.get(start + 1..).unwrap_or_default();
    let block_len = rest
        .iter()
        .take_while(|line| is_nested(line) || line.is_empty() || line.starts_with('#'))
        .count();
    let value_len = rest[..block_len]
        .iter()
        .rposition(is_nested)
        .map_or(0, |last| last + 1);
    let entry = format!("{key}:{value}");
    [&lines[..start], &[entry.as_str()], &rest[value_len..]]
        .concat()
        .join("\n")
        + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_key_keeps_the_other_lines() {
        for (before, after) in [
            ("", "a-b: 1\n"),
            ("# note\nc: {a-b: 2}", "# note\nc: {a-b: 2}\na-b: 1\n"),
            (
                "a_b:\n- x\n# inner\n- y\n\n# note\nc: 2\n",
                "a-b: 1\n\n# note\nc: 2\n",
            ),
        ] {
            assert_eq!(with_yaml_key(before, "a-b", " 1"), after);
        }
    }
}
