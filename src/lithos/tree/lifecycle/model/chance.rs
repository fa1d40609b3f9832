//! Applies random operations to the simulation and checks that its final state matches the reference model.

use std::collections::{BTreeMap, BTreeSet};

use super::*;

impl World {
    fn change(&mut self) {
        let sandbox = SANDBOXES[self.pick(2) as usize];
        let process = ENTRIES[self.pick(2) as usize];
        let said = (self.pick(6) as u32, self.pick(4) as u32);
        let what = self.pick(10);
        let place = self
            .config
            .entry(sandbox)
            .or_insert(Sandbox::Good(BTreeMap::new()));
        match (what, &mut *place) {
            (0, _) => *place = Sandbox::Broken,
            (1, _) => drop(self.config.remove(sandbox)),
            (2, Sandbox::Good(all)) => drop(all.insert(process, None)),
            (3, Sandbox::Good(all)) => drop(all.remove(process)),
            (_, Sandbox::Good(all)) => drop(all.insert(process, Some(said))),
            (_, Sandbox::Broken) => *place = Sandbox::Good([(process, Some(said))].into()),
        }
    }

    fn random_pid(&mut self) -> Option<i32> {
        let n = self.knots.len() as u64;
        if n == 0 {
            return None;
        }
        let at = self.pick(n);
        self.knots.keys().nth(at as usize).copied()
    }

    fn step(&mut self) {
        let operation = self.pick(12);
        self.log.push(format!("{} operation {operation}", self.now));
        match operation {
            0..=3 => self.change(),
            4 | 5 => self.reload(),
            6 => self.tree = None,
            7 if self.tree.is_none() => self.start_tree(),
            8 | 9 => {
                let normal = self.pick(2) == 0;
                if let Some(pid) = self.random_pid() {
                    self.end(pid, normal);
                }
            }
            _ => {
                let by = self.pick(5000);
                self.advance(by);
            }
        }
        let names: BTreeSet<_> = self.knots.values().map(|knot| &knot.name).collect();
        assert_eq!(names.len(), self.knots.len(), "a name runs twice");
    }

    fn runs(&self) -> BTreeMap<String, String> {
        let up = self.knots.values().filter(|knot| knot.setup.is_none());
        up.map(|knot| (knot.name.clone(), knot.json.clone())).collect()
    }

    fn should_run(&self) -> BTreeMap<String, String> {
        let all = self.should.iter().flat_map(|(key, (version, instances))| {
            (0..*instances).map(move |index| (format!("{key}.{index}"), format!("v{version}")))
        });
        all.collect()
    }
}

#[test]
fn a_thousand_interleavings_end_as_the_model_says() {
    let (mut busy, mut killed, mut waited) = (0, 0, 0);
    for seed in 0..1000 {
        let mut world = World::new(seed);
        world.start_tree();
        for _ in 0..60 {
            world.step();
        }
        if world.tree.is_none() {
            world.start_tree();
        }
        world.reload();
        world.advance(600_000);
        assert_eq!(
            world.runs(),
            world.should_run(),
            "seed {seed}\n{}",
            world.log.join("\n")
        );
        assert_eq!(world.runs().len(), world.knots.len(), "seed {seed}");
        busy += world.knots.len();
        killed += world.killed;
        waited += world.waited;
    }
    assert!(busy > 2000, "the worlds were empty: {busy}");
    assert!(killed > 200, "nobody had to be killed: {killed}");
    assert!(waited > 200, "nobody had to wait: {waited}");
}
