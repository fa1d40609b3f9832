//! The names that shell completion offers. They come from the cluster directory, so a key press needs no network.

use common::cli::ShellCompletionKind;
use common::cli::output::print_line;

use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::clusters;

pub const NODES: ShellCompletionKind = ShellCompletionKind::OutputOf("verwalter --complete nodes");

/// Implements `verwalter --complete KIND`.
pub fn print(kind: &str) -> i32 {
    let Ok(cluster) = clusters::select(None).and_then(OwnedCluster::open) else {
        return 0;
    };
    let names = if kind == "nodes" {
        Vec::from_iter(cluster.inventory.nodes.into_iter().map(|node| node.name))
    } else {
        Vec::from_iter(cluster.local_applications().unwrap_or_default().into_keys())
    };
    // bash expands the candidates, and the directory may come from someone else's repository.
    let is_plain = |name: &&String| {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    };
    names.iter().filter(is_plain).for_each(|name| print_line(name));
    0
}
