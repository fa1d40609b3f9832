//! Distributes the instances of one service evenly: first over the zones, and then over the nodes of each zone.

use std::cmp::{Ordering, Reverse};

use super::InstanceCounts;

/// A node that may run the service.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    pub host: &'a str,
    /// The nodes without a zone form one zone together.
    pub zone: &'a str,
    /// The instances of other services. It decides only between nodes with equally many `instances`.
    pub load: f64,
    pub max_instances: u32,
    pub instances: u32,
    /// Whether the node gets the first instance and keeps the last one.
    pub is_preferred: bool,
}

type Zone<'a> = Vec<Candidate<'a>>;

#[derive(Clone, Copy)]
enum Direction {
    Add = 1,
    Remove = -1,
}

impl Direction {
    /// Returns the emptiest item for an addition, and the fullest for a removal. The first one wins a tie.
    fn select<T>(self, items: impl Iterator<Item = T>, fill: impl Fn(&T) -> (u32, f64)) -> Option<T> {
        items.min_by(|first, second| {
            let order = fill(first).partial_cmp(&fill(second)).unwrap_or(Ordering::Equal);
            match self {
                Direction::Add => order,
                Direction::Remove => order.reverse(),
            }
        })
    }

    fn select_node(self, zone: &[Candidate], is_eligible: impl Fn(&Candidate) -> bool) -> Option<usize> {
        let eligible =
            (0..zone.len()).filter(|index| zone[*index].allows(self) && is_eligible(&zone[*index]));
        self.select(eligible, |index| (zone[*index].instances, zone[*index].load))
    }
}

impl Candidate<'_> {
    fn allows(&self, direction: Direction) -> bool {
        match direction {
            Direction::Add => self.instances < self.max_instances,
            Direction::Remove => self.instances > 0,
        }
    }
}

/// Adds or removes instances until there are `count`, and moves no other instance. Returns the placement, and the
/// number of instances that fit on no node.
pub fn spread(mut candidates: Vec<Candidate>, count: u32) -> (InstanceCounts, u32) {
    for node in &mut candidates {
        node.instances = node.instances.min(node.max_instances);
    }
    let existing = total(&candidates);
    let mut zones = group_by_zone(candidates);
    let vacancy = preferred_vacancy(&zones);
    let mut missing = count.saturating_sub(existing);
    if existing > count {
        adjust(&mut zones, existing - count, Direction::Remove);
        if vacancy.is_none() {
            move_to_preferred(&mut zones);
        }
    } else if let Some((zone, node)) = vacancy.filter(|_| missing > 0) {
        zones[zone][node].instances = 1;
        missing -= 1;
    }
    let missing = adjust(&mut zones, missing, Direction::Add);
    (into_counts(zones), missing)
}

/// Moves as few instances as an even distribution needs.
pub fn rebalance(candidates: Vec<Candidate>) -> InstanceCounts {
    let mut zones = group_by_zone(candidates);
    move_to_preferred(&mut zones);
    let mut has_moved = true;
    while has_moved {
        has_moved = false;
        while move_between_zones(&mut zones) {
            has_moved = true;
        }
        for zone in 0..zones.len() {
            while move_instance(&mut zones, zone, zone) {
                has_moved = true;
            }
        }
    }
    into_counts(zones)
}

fn total(nodes: &[Candidate]) -> u32 {
    nodes
        .iter()
        .fold(0, |sum, node| sum.saturating_add(node.instances))
}

fn group_by_zone(candidates: Vec<Candidate<'_>>) -> Vec<Zone<'_>> {
    let mut zones: Vec<Zone> = Vec::new();
    for node in candidates {
        match zones.iter_mut().find(|zone| zone[0].zone == node.zone) {
            Some(zone) => zone.push(node),
            None => zones.push(vec![node]),
        }
    }
    zones
}

fn into_counts(zones: Vec<Zone>) -> InstanceCounts {
    let used = zones.iter().flatten().filter(|node| node.instances > 0);
    used.map(|node| (node.host.into(), node.instances)).collect()
}

/// Adds or removes `count` instances one by one. Returns the number for which no node was left.
fn adjust(zones: &mut [Zone], count: u32, direction: Direction) -> u32 {
    let mean_load = |zone: &Zone| zone.iter().map(|node| node.load).sum::<f64>() / zone.len() as f64;
    let mut loads = Vec::from_iter(zones.iter().map(mean_load));
    for done in 0..count {
        let choices =
            (0..zones.len()).filter_map(|zone| Some((zone, direction.select_node(&zones[zone], |_| true)?)));
        let Some((zone, node)) = direction.select(choices, |(zone, _)| (total(&zones[*zone]), loads[*zone]))
        else {
            return count - done;
        };
        loads[zone] += f64::from(direction as i32) / zones[zone].len() as f64;
        let node = &mut zones[zone][node];
        node.instances = node.instances.saturating_add_signed(direction as i32);
    }
    0
}

/// Returns the position of the preferred node, if it has no instance but can run one.
fn preferred_vacancy(zones: &[Zone]) -> Option<(usize, usize)> {
    let is_vacant = |node: &Candidate| node.is_preferred && node.instances == 0 && node.max_instances > 0;
    (0..zones.len()).find_map(|zone| Some((zone, zones[zone].iter().position(is_vacant)?)))
}

/// The instance comes from the same zone if possible, so that the zones stay balanced.
fn move_to_preferred(zones: &mut [Zone]) {
    if let Some((zone, node)) = preferred_vacancy(zones)
        && (adjust(&mut zones[zone..=zone], 1, Direction::Remove) == 0
            || adjust(zones, 1, Direction::Remove) == 0)
    {
        zones[zone][node].instances = 1;
    }
}

fn move_between_zones(zones: &mut [Zone]) -> bool {
    zones.sort_by_key(|zone| Reverse(total(zone)));
    // The zone with the fewest instances may be full.
    let count = zones.len();
    let mut pairs = (0..count).flat_map(|from| (from + 1..count).rev().map(move |to| (from, to)));
    pairs.any(|(from, to)| move_instance(zones, from, to))
}

/// Moves one instance from the zone `from` to the zone `to`. Returns `false` if that would even nothing out.
fn move_instance(zones: &mut [Zone], from: usize, to: usize) -> bool {
    let source = Direction::Remove.select_node(&zones[from], |node| !node.is_preferred || node.instances > 1);
    let Some((source, target)) = source.zip(Direction::Add.select_node(&zones[to], |_| true)) else {
        return false;
    };
    let fuller = &zones[from][source];
    let emptier = &zones[to][target];
    let node_surplus = f64::from(fuller.instances) - f64::from(emptier.instances);
    let surplus = match from == to {
        true => fuller.instances.saturating_sub(emptier.instances),
        false => total(&zones[from]).saturating_sub(total(&zones[to])),
    };
    let is_busier = surplus == 1 && node_surplus > 0.0 && node_surplus + fuller.load - emptier.load >= 2.0;
    if surplus < 2 && !is_busier {
        return false;
    }
    zones[from][source].instances -= 1;
    zones[to][target].instances += 1;
    true
}

#[cfg(test)]
mod tests {
    use cluster::SeededRng;

    use super::*;

    /// Each node is `(host, instances, load)`. The first letter of a host is its zone, and `*` marks the preferred one.
    fn nodes(nodes: &[(&'static str, u32, u32)]) -> Vec<Candidate<'static>> {
        let candidates = nodes.iter().map(|(host, instances, load)| Candidate {
            host,
            zone: &host[..1],
            load: f64::from(*load),
            max_instances: u32::MAX,
            instances: *instances,
            is_preferred: host.ends_with('*'),
        });
        candidates.collect()
    }

    fn rebalanced(candidates: Vec<Candidate>) -> String {
        let counts = rebalance(candidates).into_iter();
        Vec::from_iter(counts.map(|(host, count)| format!("{host}={count}"))).join(" ")
    }

    #[test]
    fn a_rebalance_moves_no_more_than_needed() {
        let cases: [(&[_], _); 9] = [
            (&[("a1", 3, 0), ("a2", 3, 0), ("a3", 0, 0)], "a1=2 a2=2 a3=2"),
            (&[("a1", 2, 0), ("a2", 1, 0), ("a3", 0, 0)], "a1=1 a2=1 a3=1"),
            (&[("a1", 1, 0), ("a2", 0, 0)], "a1=1"),
            (&[("a1", 1, 1), ("a2", 0, 0)], "a2=1"),
            (
                &[("a1", 2, 0), ("a2", 1, 0), ("b1", 0, 0), ("c1", 0, 0)],
                "a2=1 b1=1 c1=1",
            ),
            (
                &[("a1", 0, 0), ("a2", 0, 0), ("b1", 4, 0), ("c1", 0, 0)],
                "a1=1 a2=1 b1=1 c1=1",
            ),
            (&[("a1", 1, 0), ("a2*", 0, 9)], "a2*=1"),
            (&[("a1", 0, 0), ("a2*", 2, 9)], "a1=1 a2*=1"),
            (
                &[("a1", 1, 0), ("a2*", 0, 0), ("b1", 1, 1), ("c1", 0, 1)],
                "a2*=1 b1=1",
            ),
        ];
        for (before, expected) in cases {
            assert_eq!(rebalanced(nodes(before)), expected, "{before:?}");
        }
        for (limit, expected) in [(1, "a1=3 a2*=1"), (0, "a1=4")] {
            let mut limited = nodes(&[("a1", 4, 0), ("a2*", 0, 0)]);
            limited[1].max_instances = limit;
            assert_eq!(rebalanced(limited), expected);
        }
    }

    #[test]
    fn a_rebalance_is_even_and_stable() {
        let mut random = SeededRng::new(1);
        let mut choose = |count: u64| (random.next_u64() % count) as u32;
        for _ in 0..300 {
            let hosts =
                ["a1", "a2", "a3*", "a4", "b1", "b2", "c1", "c2"].map(|host| (host, choose(6), choose(6)));
            let mut candidates = nodes(&hosts[..2 + choose(7) as usize]);
            let (count, after) = (total(&candidates), rebalance(candidates.clone()));
            for node in &mut candidates {
                node.instances = after.get(node.host).copied().unwrap_or_default();
                assert!(!node.is_preferred || count == 0 || node.instances > 0);
            }
            assert_eq!(total(&candidates), count);
            let first_zone = candidates.iter().take(4).map(|node| node.instances);
            assert!(first_zone.clone().max().unwrap() - first_zone.min().unwrap() <= 1);
            assert_eq!(rebalance(candidates), after);
        }
    }
}
