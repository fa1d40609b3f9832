//! The rules for the sandbox key `replica-nodes`.

use common::application::replicas::MAX_REPLICAS;

use crate::application::input::ApplicationSettings;

pub fn validate(settings: &ApplicationSettings) -> Result<(), String> {
    let nodes = &settings.replica_nodes;
    if nodes.len() > MAX_REPLICAS {
        return Err(format!(
            "`replica-nodes` has {} nodes; list at most {MAX_REPLICAS}",
            nodes.len()
        ));
    }
    if let Some((_, node)) = nodes
        .iter()
        .enumerate()
        .find(|(number, node)| nodes[..*number].contains(node))
    {
        return Err(format!(
            "`replica-nodes` lists {node} twice; give each replica its own node"
        ));
    }
    if !nodes.is_empty() && !settings.data.as_ref().is_some_and(|data| nodes.contains(data)) {
        return Err("`replica-nodes` lacks the `data` node, so no replica would be backed up; list that node, or change `data`".into());
    }
    Ok(())
}

/// Fails if `nodes` gives another number to one of the `current` replicas.
pub fn check_order<'a>(
    current: impl Iterator<Item = (usize, &'a String)>,
    nodes: &[String],
) -> Result<(), String> {
    for (number, node) in current {
        if let Some(new) = nodes
            .iter()
            .position(|other| other == node)
            .filter(|new| *new != number)
        {
            return Err(format!(
                "{node} has the volumes of replica {number}, but `replica-nodes` would make it replica {new}; \
                 keep each node at its position, and put a replacement at the position of the old node"
            ));
        }
    }
    Ok(())
}
