//! Scenarios by subject, and the operations and queries that they share.

mod backups;
mod checkouts;
mod data_nodes;
mod data_operations;
mod data_stores;
mod deadlines;
mod jobs;
mod migrate;
mod network;
mod removal;
mod replaced_secrets;
mod replicas;
mod request_errors;
mod rollbacks;
mod rollouts;
mod root_checks;
mod scheduled_commands;
mod slow_services;
mod start_order;
mod states;
mod transitions;
mod working_releases;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use verwalter_model::application::input::ServiceInstanceCounts;
use verwalter_model::application::status::ApplicationReleaseOutcome::{
    self, Cancelled, Deployed, JobFailed, RolledBack, Superseded, Unstable,
};
use verwalter_model::application::status::{ApplicationJobState, ReleasePhase};
use verwalter_model::application::variables::{ApplicationNetwork, ScheduledProcessEntry};

use super::cluster::{HOSTS, SimulatedCluster, index_of};
use super::node::SimulatedNode;
use super::release::{TestRelease, shop};
use crate::releases::input::{ObservedNode, StepInput};
use crate::releases::output::NodeRole;
use crate::releases::stored;

/// The container starts of a release that changes all code.
const ROLLOUT: &str = "web on a, worker on a, web on b, web on c";
const DAY: u64 = 86_400;

/// Returns a cluster on which `release` is deployed as v1.
fn running(release: TestRelease) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::new();
    assert_eq!(cluster.deploy(release), Deployed);
    cluster.take_starts();
    // The requests before the first release have failed, and must not become the baseline of the next one.
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.proxy = Default::default());
    cluster
}

/// Returns `shop(code)` with the job of `shop(1)`, which does not run again.
fn without_new_job(code: u32) -> TestRelease {
    shop(code).image("migrate", "migrate.1")
}

/// Returns a cluster that runs `shop(1)` with backups.
fn running_with_backups() -> SimulatedCluster {
    let mut cluster = running(shop(1));
    cluster.enable_backups();
    cluster.wait(3);
    cluster
}

fn counts(ready: u32, starting: u32, stopping: u32, failing: u32) -> ServiceInstanceCounts {
    ServiceInstanceCounts {
        ready,
        starting,
        stopping,
        failing,
        ..ServiceInstanceCounts::default()
    }
}

#[track_caller]
fn assert_contains(text: impl AsRef<str>, part: &str) {
    let text = text.as_ref();
    assert!(text.contains(part), "expected {part:?} in {text:?}");
}

#[track_caller]
fn assert_lacks(text: impl AsRef<str>, part: &str) {
    let text = text.as_ref();
    assert!(!text.contains(part), "unexpected {part:?} in {text:?}");
}

impl SimulatedCluster {
    #[track_caller]
    fn wait(&mut self, secs: u64) {
        for _ in 0..secs {
            self.step(true).unwrap();
        }
    }

    /// Runs one step after `secs`.
    #[track_caller]
    fn skip(&mut self, secs: u64) {
        self.input.now += Duration::from_secs(secs - 1);
        self.elapsed_secs += secs - 1;
        self.wait(1);
    }

    #[track_caller]
    fn wait_minutes(&mut self, minutes: u64) {
        for _ in 0..minutes {
            self.skip(60);
        }
    }

    /// Returns the number of seconds that have passed.
    #[track_caller]
    fn wait_until(&mut self, is_done: impl Fn(&SimulatedCluster) -> bool) -> u64 {
        for secs in 1..=300 {
            self.wait(1);
            if is_done(self) {
                return secs;
            }
        }
        panic!(
            "the condition does not hold after five minutes: {:?}",
            self.status
        );
    }

    #[track_caller]
    fn wait_for_phase(&mut self, phase: ReleasePhase) -> u64 {
        self.wait_until(|cluster| cluster.phase() == Some(phase))
    }

    #[track_caller]
    fn wait_for_start(&mut self, start: &str) -> u64 {
        self.wait_until(|cluster| cluster.starts.iter().any(|other| other == start))
    }

    /// Uploads a release, and waits for its result and for the nodes to follow it.
    #[track_caller]
    fn deploy(&mut self, release: TestRelease) -> ApplicationReleaseOutcome {
        let version = self.upload(release);
        self.wait_until(|cluster| cluster.outcome(&version).is_some());
        self.wait(2);
        self.outcome(&version).unwrap()
    }

    fn node(&mut self, host: &str) -> &mut SimulatedNode {
        &mut self.nodes[index_of(host)]
    }

    fn reinstall(&mut self, host: &str) {
        let has_backups = std::mem::take(self.node(host)).data.has_backups;
        self.node(host).data.has_backups = has_backups;
        self.input.members.get_mut(host).unwrap().id = Some(format!("new-{host}"));
    }

    fn crash(&mut self, service_or_image: &str) {
        self.conditions.crashing.insert(service_or_image.into());
    }

    fn end_crashes(&mut self) {
        self.conditions.crashing.clear();
    }

    /// Changes the input of all following steps, in place of any earlier distortion.
    fn distort(&mut self, distortion: impl Fn(&mut StepInput) + 'static) {
        self.distortion = Some(Box::new(distortion));
    }

    fn distort_report(&mut self, host: &'static str, distortion: impl Fn(&mut ObservedNode) + 'static) {
        self.distort(move |input| distortion(input.nodes.get_mut(host).unwrap()));
    }

    fn report_counts(&mut self, host: &'static str, service: &'static str, counts: ServiceInstanceCounts) {
        self.distort_report(host, move |node| {
            node.services.insert(service.into(), counts);
            node.errors = node.services.values().filter(|counts| counts.failing > 0).count() as u32;
        });
    }

    /// Sets the fraction of an image that has arrived on a, b and c.
    fn transfer(&mut self, image: &str, fractions: [f64; 3]) {
        let nodes = HOSTS.iter().map(ToString::to_string).zip(fractions);
        self.input.images.insert(image.into(), nodes.collect());
    }

    fn take_starts(&mut self) -> String {
        std::mem::take(&mut self.starts).join(", ")
    }

    fn take_changes(&mut self) -> String {
        std::mem::take(&mut self.changes).join("\n")
    }

    fn phase(&self) -> Option<ReleasePhase> {
        Some(self.status.newest.as_ref()?.phase)
    }

    fn waiting_for(&self) -> &str {
        let newest = self.status.newest.as_ref().unwrap();
        newest.waiting_for.as_deref().unwrap_or_default()
    }

    /// Returns the reason for which the rollout waits.
    fn wait_reason(&self) -> String {
        let (state, _) = stored::load(&self.output().schedule);
        state.rollout().unwrap().wait_reason.clone().unwrap_or_default()
    }

    fn outcome(&self, version: &str) -> Option<ApplicationReleaseOutcome> {
        Some(self.status.results.get(version)?.result)
    }

    fn reason(&self, version: &str) -> &str {
        self.status.results[version].reason.as_deref().unwrap_or_default()
    }

    fn running_version(&self) -> String {
        stored::load(&self.output().schedule).0.running().clone()
    }

    fn job_state(&self, name: &str) -> ApplicationJobState {
        self.status.jobs[name].state
    }

    /// Returns a line such as "Error db: TEXT" for each problem.
    fn problems(&self) -> String {
        let lines = self.output().effects.problems.iter().map(|problem| {
            let process = problem.process.as_deref().unwrap_or("shop");
            format!("{:?} {process}: {}", problem.severity, problem.text)
        });
        Vec::from_iter(lines).join("\n")
    }

    /// Returns the number of seconds after which the machine has asked for its next step.
    fn next_step_in(&self) -> u64 {
        (self.output().effects.next_run_at.unwrap().as_millis() - self.input.now.as_millis()) / 1000
    }

    fn role(&self, host: &str) -> &NodeRole {
        &self.output().schedule.roles[host]
    }

    fn entry(&self, host: &str, name: &str) -> &ScheduledProcessEntry {
        &self.role(host).entries[name]
    }

    fn entry_names(&self, host: &str) -> Vec<&str> {
        self.role(host).entries.keys().map(String::as_str).collect()
    }

    /// Lists the scheduled images of a process as "NODE=IMAGE".
    fn images(&self, name: &str) -> String {
        let roles = self.output().schedule.roles.iter();
        let images =
            roles.filter_map(|(host, role)| Some(format!("{host}={}", role.entries.get(name)?.image)));
        Vec::from_iter(images).join(" ")
    }

    fn network(&self) -> &ApplicationNetwork {
        self.output().schedule.network.as_ref().unwrap()
    }

    fn hosts_file(&self) -> BTreeMap<String, std::net::Ipv4Addr> {
        self.output().schedule.variables.clone().unwrap().hosts
    }

    /// Lists the shares of a service's connections as "NODE=WEIGHT".
    fn weights(&self, service: &str) -> String {
        let nodes = self.network().services[service].nodes.iter();
        Vec::from_iter(nodes.map(|(host, node)| format!("{host}={}", node.weight))).join(" ")
    }
}
