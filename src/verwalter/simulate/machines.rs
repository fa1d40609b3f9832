//! Parses the `machines` statement, which declares nodes in groups that share a zone and resources.

use std::collections::BTreeSet;

use super::script::expand;
use crate::verwalter::facts::Facts;

/// Parses a node list such as `alpha beta zone=east | rack{1..3} zone=west memory=4096 cpus=2`. Fails on a
/// duplicate name or an invalid attribute.
pub fn read(words: &[String]) -> Result<Vec<(String, Facts)>, String> {
    let mut machines = Vec::new();
    let mut known = BTreeSet::new();
    for group in words.split(|word| word == "|") {
        let (facts, names): (Vec<&String>, Vec<&String>) = group.iter().partition(|word| word.contains('='));
        let facts = facts.into_iter().try_fold(Facts::default(), fact)?;
        for name in names {
            for name in expand(name)? {
                if !known.insert(name.clone()) {
                    return Err(format!("duplicate node name {name:?}"));
                }
                machines.push((name, facts.clone()));
            }
        }
    }
    Ok(machines)
}

fn fact(mut facts: Facts, word: &String) -> Result<Facts, String> {
    let (name, value) = word.split_once('=').unwrap_or((word, ""));
    let number = || value.parse().map_err(|_| format!("{word}: expected a number"));
    match name {
        "zone" => facts.zone = value.into(),
        "memory" => facts.memory = number()?,
        "cpus" => facts.cpus = number()?,
        _ => return Err(format!("{word}: expected zone=NAME, memory=MIB or cpus=NUMBER")),
    }
    Ok(facts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_line(line: &str) -> Result<Vec<(String, Facts)>, String> {
        read(&line.split(' ').map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn groups_have_facts_in_common() {
        let machines = read_line("a{1..2} zone=east | b memory=4096 cpus=2").unwrap();
        let facts = |zone: &str, memory, cpus| Facts {
            zone: zone.into(),
            memory,
            cpus,
        };
        let east = facts("east", 0, 0);
        let expected = [("a1", east.clone()), ("a2", east), ("b", facts("", 4096, 2))];
        assert_eq!(machines, expected.map(|(name, facts)| (name.to_string(), facts)));
        for (line, part) in [
            ("a | a", "duplicate node name"),
            ("a cpus=many", "expected a number"),
            ("a disk=5", "zone=NAME, memory=MIB"),
        ] {
            assert!(read_line(line).unwrap_err().contains(part), "{line}");
        }
    }
}
