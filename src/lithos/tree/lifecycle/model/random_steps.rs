//! Applies random operations to the simulation and checks that its final state matches the reference model.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

impl ContainerSupervisorSimulation {
    fn change_config(&mut self) {
        let sandbox = SANDBOXES[self.random_below(2) as usize];
        let process = ENTRIES[self.random_below(2) as usize];
        let spec = (self.random_below(6) as u32, self.random_below(4) as u32);
        let operation = self.random_below(10);
        let sandbox_config = self
            .config
            .entry(sandbox)
            .or_insert(SimulatedSandboxConfig::Good(BTreeMap::new()));
        match (operation, &mut *sandbox_config) {
            (0, _) => *sandbox_config = SimulatedSandboxConfig::Broken,
            (1, _) => drop(self.config.remove(sandbox)),
            (2, SimulatedSandboxConfig::Good(all)) => drop(all.insert(process, None)),
            (3, SimulatedSandboxConfig::Good(all)) => drop(all.remove(process)),
            (_, SimulatedSandboxConfig::Good(all)) => drop(all.insert(process, Some(spec))),
            (_, SimulatedSandboxConfig::Broken) => {
                *sandbox_config = SimulatedSandboxConfig::Good([(process, Some(spec))].into())
            }
        }
    }

    fn random_pid(&mut self) -> Option<i32> {
        let n = self.containers.len() as u64;
        if n == 0 {
            return None;
        }
        let at = self.random_below(n);
        self.containers.keys().nth(at as usize).copied()
    }

    fn step(&mut self) {
        let operation = self.random_below(12);
        self.log.push(format!("{:?} operation {operation}", self.now));
        match operation {
            0..=3 => self.change_config(),
            4 | 5 => self.reload(),
            6 => self.tree = None,
            7 if self.tree.is_none() => self.start_tree(),
            8 | 9 => {
                let normal = self.random_below(2) == 0;
                if let Some(pid) = self.random_pid() {
                    self.exit_container(pid, normal);
                }
            }
            _ => {
                let by = ms(self.random_below(5000));
                self.advance(by);
            }
        }
        let names: BTreeSet<_> = self.containers.values().map(|knot| &knot.name).collect();
        assert_eq!(names.len(), self.containers.len(), "a name runs twice");
    }

    fn running_containers(&self) -> BTreeMap<String, String> {
        let up = self.containers.values().filter(|knot| knot.setup.is_none());
        up.map(|knot| (knot.name.clone(), knot.json.clone())).collect()
    }

    fn expected_containers(&self) -> BTreeMap<String, String> {
        let all = self.expected.iter().flat_map(|(key, (version, instances))| {
            (0..*instances).map(move |index| (format!("{key}.{index}"), format!("v{version}")))
        });
        all.collect()
    }
}

#[test]
fn random_interleavings_converge_to_the_model() {
    let (mut total_containers, mut killed, mut waited) = (0, 0, 0);
    for seed in 0..1000 {
        let mut world = ContainerSupervisorSimulation::new(seed);
        world.start_tree();
        for _ in 0..60 {
            world.step();
        }
        if world.tree.is_none() {
            world.start_tree();
        }
        world.reload();
        world.advance(Duration::from_secs(600));
        assert_eq!(
            world.running_containers(),
            world.expected_containers(),
            "seed {seed}\n{}",
            world.log.join("\n")
        );
        assert_eq!(
            world.running_containers().len(),
            world.containers.len(),
            "seed {seed}"
        );
        total_containers += world.containers.len();
        killed += world.killed;
        waited += world.waited;
    }
    assert!(
        total_containers > 2000,
        "the worlds were empty: {total_containers}"
    );
    assert!(killed > 200, "nobody had to be killed: {killed}");
    assert!(waited > 200, "nobody had to wait: {waited}");
}
