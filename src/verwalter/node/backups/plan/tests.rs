use super::*;
use crate::backups::records::RepositoryListing;

fn hours(count: u64) -> UnixTime {
    UnixTime::from_secs((10_000 + count) * 3600)
}

/// The data is on alpha. Steps succeed at once, except at the destinations in `down`.
struct Cluster {
    state: BackupState,
    status: DataStatus,
    destinations: Vec<String>,
    down: Vec<&'static str>,
    full_node: &'static str,
    now: UnixTime,
    transfers: usize,
}

impl Cluster {
    fn new(destinations: &[&str]) -> Cluster {
        let mut state = BackupState::default();
        for name in ["alpha", "beta", "gamma", OFF_SITE] {
            state.destination_mut(name);
        }
        Cluster {
            state,
            status: DataStatus {
                node: "alpha".into(),
                ..DataStatus::default()
            },
            destinations: destinations.iter().map(|name| name.to_string()).collect(),
            down: Vec::new(),
            full_node: "",
            now: hours(0),
            transfers: 0,
        }
    }

    fn plan(&self) -> CopyPlan<'_> {
        CopyPlan::new(&self.state, &self.status, &self.destinations, self.now)
    }

    fn take_snapshot(&mut self, hour: u64, reason: BackupReason) {
        self.now = hours(hour);
        self.state.snapshot = Some(VolumeBackup {
            id: hour.to_string(),
            time: self.now,
            reason,
            ..VolumeBackup::default()
        });
    }

    fn back_up(&mut self, hours: std::ops::Range<u64>) {
        for hour in hours {
            self.take_snapshot(hour, BackupReason::Scheduled);
            self.settle();
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let plan = self.plan();
            let mut names = self.state.destinations.keys();
            match names.find_map(|name| Some((name.clone(), plan.next_step(name, CopyGoal::Routine)?))) {
                Some((name, step)) => self.execute(&name, step),
                None => return,
            }
        }
        panic!("the steps never end");
    }

    fn execute(&mut self, name: &str, step: CopyStep) {
        let expired = Vec::from_iter(self.plan().expired(name).into_iter().map(String::from));
        let (now, record) = (self.now, self.state.destination_mut(name));
        let mut added = Vec::new();
        match step {
            _ if self.down.contains(&name) => {
                record.listing = None;
                record.list_failures.record(Some(format!("{name} is down")), now);
            }
            CopyStep::List => {
                record.list_failures.record(None, now);
                record.listing = Some(RepositoryListing {
                    time: now,
                    generation: 0,
                    exists: true,
                });
            }
            CopyStep::Upload if name == self.full_node => record.full_at = Some(now),
            CopyStep::Upload => added.extend(self.state.snapshot.clone()),
            CopyStep::Copy { ids, .. } => added.extend(
                self.state
                    .backups
                    .iter()
                    .filter(|backup| ids.contains(&backup.id))
                    .cloned(),
            ),
            CopyStep::Check { .. } => record.checked_at = Some(now),
            CopyStep::Prune => {
                record.pruned_at = now;
                self.state
                    .remove_copies(name, |id| expired.iter().any(|expired| expired == id));
            }
        }
        for mut backup in added {
            backup.copies.insert(name.into(), backup.id.clone());
            self.state.add_copies(backup);
            self.transfers += 1;
        }
    }

    fn ids_on(&self, name: &str) -> String {
        Vec::from_iter(self.plan().stored_on(name).into_iter().map(|backup| &*backup.id)).join(" ")
    }

    fn errors(&self) -> Vec<String> {
        let mut report = DataReport::default();
        self.plan().add_to(&mut report);
        report.backup_errors
    }
}

#[test]
fn the_data_node_stands_in_for_a_dead_destination_which_is_filled_later() {
    let mut cluster = Cluster::new(&["beta"]);
    cluster.back_up(0..1);
    cluster.down = vec!["beta"];
    cluster.back_up(1..4);
    assert_eq!([cluster.ids_on("alpha"), cluster.ids_on("beta")], ["3 2 1", "0"]);
    assert_eq!(cluster.errors(), ["beta is down"]);
    assert_eq!(
        cluster.plan().warnings("shop"),
        ["2 backups of shop are not on beta yet"]
    );
    cluster.down.clear();
    cluster.back_up(4..5);
    assert_eq!(
        [cluster.ids_on("alpha"), cluster.ids_on("beta")],
        ["3 2 1", "4 3 2 1 0"]
    );
    assert!(cluster.errors().is_empty() && cluster.plan().warnings("shop").is_empty());
}

#[test]
fn a_leaving_node_has_stranded_backups_until_an_intact_node_has_them() {
    let mut cluster = Cluster::new(&["beta", OFF_SITE]);
    cluster.back_up(0..3);
    cluster.destinations = vec!["gamma".into()];
    assert_eq!(cluster.plan().stranded_on("beta").len(), 3);
    cluster.settle();
    assert!(cluster.plan().stranded_on("beta").is_empty());
    cluster.state.destination_mut("gamma").check_error = Some("damaged".into());
    assert_eq!(cluster.plan().stranded_on("beta").len(), 3);
}

#[test]
fn off_site_storage_has_its_own_interval_and_nothing_is_transferred_twice() {
    let mut cluster = Cluster::new(&["beta", OFF_SITE]);
    cluster.status.backup.off_site_every = Some(6 * 3600 * 1000);
    cluster.back_up(0..14);
    cluster.take_snapshot(14, BackupReason::Manual);
    cluster.settle();
    assert_eq!(cluster.ids_on(OFF_SITE), "14 12 6 0");
    cluster.back_up(15..195);
    assert_eq!(cluster.transfers, 195 + 4 + 180 / 6);
    assert!(cluster.plan().warnings("shop").is_empty());
}

#[test]
fn a_destination_that_is_short_of_space_does_not_get_its_thinned_backups_again() {
    let mut cluster = Cluster::new(&["beta", "gamma"]);
    cluster.back_up(8..20);
    cluster.state.destination_mut("beta").thinned_at = cluster.now;
    cluster.back_up(20..21);
    assert_eq!(cluster.ids_on("beta"), "20 19 18 17 16 15");
    assert_eq!(
        (cluster.plan().stored_on("gamma").len(), cluster.transfers),
        (13, 26)
    );
    assert!(
        cluster
            .plan()
            .warnings("shop")
            .concat()
            .starts_with("beta is short of space")
    );
}

#[test]
fn a_slow_destination_gets_a_copy_first_unless_a_release_may_wait() {
    let mut cluster = Cluster::new(&["beta"]);
    cluster.back_up(0..2);
    cluster.destinations.push("gamma".into());
    cluster.state.destination_mut("gamma").is_slow = true;
    cluster.take_snapshot(2, BackupReason::Scheduled);
    let copy = CopyStep::Copy {
        source: "beta".into(),
        ids: vec!["1".into()],
    };
    assert_eq!(cluster.plan().next_step("gamma", CopyGoal::Routine), Some(copy));
    cluster.take_snapshot(3, BackupReason::BeforeRelease("release".into()));
    assert_eq!(
        cluster.plan().next_step("gamma", CopyGoal::Routine),
        Some(CopyStep::Upload)
    );
}

#[test]
fn off_site_storage_stands_in_for_a_full_node_only_while_it_works() {
    let mut cluster = Cluster::new(&["alpha", OFF_SITE]);
    cluster.status.backup.off_site_every = Some(6 * 3600 * 1000);
    cluster.back_up(0..2);
    cluster.full_node = "alpha";
    cluster.back_up(2..4);
    assert_eq!(
        [cluster.ids_on("alpha"), cluster.ids_on(OFF_SITE)],
        ["1 0", "3 2 0"]
    );
    assert!(
        cluster
            .plan()
            .warnings("shop")
            .concat()
            .contains("do not fit on alpha")
    );
    let mut report = DataReport::default();
    cluster.plan().add_to(&mut report);
    assert_eq!(Vec::from_iter(report.copies.into_keys()), [OFF_SITE]);

    cluster.take_snapshot(4, BackupReason::Scheduled);
    cluster.execute("alpha", CopyStep::Upload);
    assert!(!cluster.plan().lacks_snapshot("alpha"));
    cluster.down = vec![OFF_SITE];
    cluster.execute(OFF_SITE, CopyStep::Upload);
    assert!(cluster.plan().lacks_snapshot("alpha"));

    cluster.down.clear();
    cluster.full_node = "";
    cluster.back_up(5..6);
    assert_eq!(cluster.ids_on("alpha"), "5 1 0");
    assert!(cluster.plan().warnings("shop").is_empty());
}

#[test]
fn the_backups_of_a_retired_repository_move_to_the_new_one() {
    let mut cluster = Cluster::new(&["beta~0"]);
    cluster.state.destination_mut("beta~0");
    cluster.back_up(0..3);
    cluster.destinations = vec!["gamma".into()];
    assert_eq!(cluster.plan().stranded_on("beta").len(), 3);
    cluster.destinations = vec!["beta".into()];
    cluster.down = vec!["beta"];
    cluster.back_up(3..4);
    assert_eq!(cluster.ids_on("beta~0"), "2 1 0");
    cluster.down.clear();
    cluster.back_up(4..6);
    assert_eq!(
        [cluster.ids_on("beta~0"), cluster.ids_on("beta")],
        ["", "5 4 3 2 1 0"]
    );
}
