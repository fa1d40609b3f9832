//! Parses the `machines` statement of a simulator script. The statement declares groups of nodes, and the
//! nodes of a group have the same availability zone and resources.

use std::collections::BTreeSet;

use verwalter_model::facts::NodeZoneAndCapacity;

use super::script::expand_range;

/// Parses a node list such as `alpha beta zone=east | rack{1..3} zone=west memory=4096 cpus=2`. Fails on a
/// duplicate name or an invalid attribute.
pub fn parse_nodes(words: &[String]) -> Result<Vec<(String, NodeZoneAndCapacity)>, String> {
    let mut nodes = Vec::new();
    let mut seen_names = BTreeSet::new();
    for group in words.split(|word| word == "|") {
        let (facts, names): (Vec<&String>, Vec<&String>) = group.iter().partition(|word| word.contains('='));
        let facts = facts
            .into_iter()
            .try_fold(NodeZoneAndCapacity::default(), apply_attribute)?;
        for name in names {
            for name in expand_range(name)? {
                if !seen_names.insert(name.clone()) {
                    return Err(format!(
                        "duplicate node name {name:?}; give each node its own name"
                    ));
                }
                nodes.push((name, facts.clone()));
            }
        }
    }
    Ok(nodes)
}

fn apply_attribute(mut facts: NodeZoneAndCapacity, word: &String) -> Result<NodeZoneAndCapacity, String> {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    let number = || value.parse().map_err(|_| format!("{word}: expected a number"));
    match name {
        "zone" => facts.zone = value.into(),
        "memory" => facts.memory = number()?,
        "cpus" => facts.cpus = number()?,
        "architecture" => facts.architecture = value.into(),
        _ => {
            return Err(format!(
                "{word}: expected zone=NAME, memory=MIB, cpus=NUMBER or architecture=NAME"
            ));
        }
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Vec<(String, NodeZoneAndCapacity)>, String> {
        parse_nodes(&line.split(' ').map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn nodes_in_a_group_share_attributes() {
        let nodes = parse_line("a{1..2} zone=east | b memory=4096 cpus=2").unwrap();
        let facts = |zone: &str, memory, cpus| NodeZoneAndCapacity {
            zone: zone.into(),
            memory,
            cpus,
            architecture: String::new(),
        };
        assert_eq!(
            parse_line("a architecture=aarch64").unwrap()[0].1.architecture,
            "aarch64"
        );
        let east = facts("east", 0, 0);
        let expected = [("a1", east.clone()), ("a2", east), ("b", facts("", 4096, 2))];
        assert_eq!(nodes, expected.map(|(name, facts)| (name.to_string(), facts)));
        for (line, part) in [
            ("a | a", "duplicate node name"),
            ("a cpus=many", "expected a number"),
            ("a disk=5", "zone=NAME, memory=MIB"),
        ] {
            assert!(parse_line(line).unwrap_err().contains(part), "{line}");
        }
    }
}
