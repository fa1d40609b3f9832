//! A seeded simulation of dependent services, with the settings of vagga and of lithos.
//!
//! The simulated processes keep their own record of runs and signals. Every action of the state machine is compared with
//! that record, and each run ends with a shutdown that must complete.

use std::collections::BTreeMap;
use std::time::Duration;

use common::service::{RestartRules, ServiceRestartPolicy};
use sys::time::MonotonicTime;

use crate::order::{FailedDependency, has_stopping_dependent};
use crate::*;

const SERVICES: usize = 4;
const GRACE: Duration = Duration::from_secs(5);
const READINESS_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tool {
    Vagga,
    Lithos,
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

fn random_rules(tool: Tool, random: &mut Random) -> LifecycleRules {
    use ServiceRestartPolicy::{always, never, on_failure};
    let restart = RestartRules {
        policy: random.pick(&[never, on_failure, always]),
        max_restarts: random.pick(&[None, None, Some(0), Some(2)]),
    };
    match tool {
        Tool::Vagga => LifecycleRules {
            restart,
            backoff: Backoff::DEVELOPMENT,
            readiness: random.pick(&[
                ReadinessRule::AtStart,
                ReadinessRule::Reported,
                ReadinessRule::Within(READINESS_TIMEOUT),
            ]),
            stops_if_unready: restart.policy != never,
            stop_timeout: Some(GRACE),
            kill_interval: random.pick(&[None, Some(GRACE)]),
            ..LifecycleRules::default()
        },
        Tool::Lithos => LifecycleRules {
            restart,
            backoff: Backoff {
                first: Duration::from_secs(random.below(3)),
                max: Duration::from_secs(random.pick(&[0, 8, 60])),
                origin: DelayOrigin::Start,
                jitter_percent: random.pick(&[0, 50]),
                jitter_seed: random.below(1000),
            },
            repeats_batches: true,
            retries_setup: true,
            restart_awaits_dependencies: true,
            readiness: ReadinessRule::Reported,
            unhealthy: random.pick(&[UnhealthyPolicy::KeepRunning, UnhealthyPolicy::Restart]),
            ..LifecycleRules::default()
        },
    }
}

#[derive(Debug, Default)]
struct Process {
    started: MonotonicTime,
    is_ready: bool,
    has_timed_out: bool,
    unhealthy_since: Option<MonotonicTime>,
    stop_reason: Option<StopReason>,
    earliest_signal: MonotonicTime,
    signalled: Option<MonotonicTime>,
}

#[derive(Debug, Default)]
struct Service {
    life: ServiceLifecycle,
    rules: LifecycleRules,
    after: Vec<usize>,
    process: Option<Process>,
    /// The result of the last run, if the service must stay down.
    result: Option<FinalState>,
    /// The earliest and the latest time for the next automatic restart.
    restart_window: Option<(MonotonicTime, MonotonicTime)>,
    may_skip_dependencies: bool,
    own_exits: u32,
    rapid_exits: u32,
    unhealthy_exits: u32,
}

struct World {
    tool: Tool,
    random: Random,
    now: MonotonicTime,
    services: Vec<Service>,
    /// The number of times that each situation has occurred, which shows that the checks have run.
    seen: BTreeMap<(Tool, &'static str), u32>,
}

impl World {
    fn count(&mut self, situation: &'static str) {
        *self.seen.entry((self.tool, situation)).or_default() += 1;
    }

    fn send(&mut self, index: usize, event: Event) {
        let Service { life, rules, .. } = &mut self.services[index];
        life.handle(event, rules, self.now);
    }

    fn is_blocked(&self, index: usize) -> bool {
        let Service { life, after, .. } = &self.services[index];
        if life.is_alive() {
            let stopping = (0..SERVICES).filter(|other| self.services[*other].life.is_stopping());
            return has_stopping_dependent(index, stopping, |other| self.services[other].after.clone());
        }
        let failed = match self.tool {
            Tool::Vagga => FailedDependency::Blocks,
            Tool::Lithos => FailedDependency::Releases,
        };
        let is_met = |other: &usize| self.services[*other].life.releases_dependents(failed);
        !after.iter().all(is_met)
    }

    /// Decides from the record of the processes whether the dependencies of a service allow its start.
    fn are_dependencies_met(&self, index: usize) -> bool {
        let is_lithos = self.tool == Tool::Lithos;
        self.services[index].after.iter().all(|other| {
            let other = &self.services[*other];
            match &other.process {
                Some(process) if process.stop_reason.is_some() => false,
                Some(process) if process.is_ready => process.unhealthy_since.is_none(),
                Some(process) => is_lithos && process.has_timed_out,
                None => other.result == Some(FinalState::Finished) || is_lithos && other.result.is_some(),
            }
        })
    }

    /// Performs all due actions, and checks that none is left out.
    fn settle(&mut self) {
        'again: loop {
            for index in 0..SERVICES {
                let is_blocked = self.is_blocked(index);
                let Service { life, rules, .. } = &mut self.services[index];
                if let Some(action) = life.poll(rules, is_blocked, self.now) {
                    self.perform(index, action);
                    continue 'again;
                }
            }
            break;
        }
        for (index, service) in self.services.iter().enumerate() {
            assert!(
                service.life.deadline().is_none_or(|at| at > self.now),
                "busy loop"
            );
            assert_eq!(service.life.is_alive(), service.process.is_some());
            if let Some(result) = service.result {
                assert_eq!(service.life.phase(), Phase::Exited(result));
            } else if service.process.is_none() {
                let is_delayed = service
                    .restart_window
                    .is_some_and(|(_, latest)| self.now < latest);
                let is_blocked = !service.may_skip_dependencies && !self.are_dependencies_met(index);
                assert!(is_delayed || is_blocked, "{index} has not started: {service:?}");
            }
        }
    }

    fn perform(&mut self, index: usize, action: Action) {
        let now = self.now;
        if action == Action::Start {
            return self.start(index);
        }
        let is_stopping = |other: &Service| other.process.as_ref().is_some_and(|p| p.stop_reason.is_some());
        let mut dependents = self.services.iter().filter(|other| other.after.contains(&index));
        let has_stopping_dependent = dependents.any(is_stopping);
        let service = &mut self.services[index];
        let process = service.process.as_mut().expect("an action needs a process");
        match action {
            Action::Start => unreachable!(),
            Action::ReportUnready => {
                assert!(!process.is_ready);
                assert_eq!(now, process.started + READINESS_TIMEOUT);
                process.has_timed_out = true;
                process.stop_reason = service.rules.stops_if_unready.then_some(StopReason::Failure);
                self.count("unready");
            }
            Action::RestartUnhealthy => {
                assert_eq!(service.rules.unhealthy, UnhealthyPolicy::Restart);
                let delay = Duration::from_secs(10 << service.unhealthy_exits.min(4));
                assert_eq!(process.unhealthy_since.map(|since| since + delay), Some(now));
                self.count("unhealthy restart");
                self.exit(index, Outcome::Unhealthy);
            }
            Action::Stop => {
                assert!(process.stop_reason.is_some() && now >= process.earliest_signal);
                assert!(!has_stopping_dependent, "{index} stops before its dependent");
                assert_eq!(process.signalled.replace(now), None, "a second signal");
                if self.tool == Tool::Lithos {
                    self.send(index, Event::KillDeadline(now + GRACE));
                }
            }
            Action::Kill => {
                assert_eq!(process.signalled.map(|at| at + GRACE), Some(now));
                if service.rules.kill_interval.is_none() {
                    self.exit(index, Outcome::Failure);
                }
                self.count("kill");
            }
            Action::KillAgain => {
                assert_eq!(process.signalled.map(|at| at + 2 * GRACE), Some(now));
                self.count("second kill");
                self.exit(index, Outcome::Failure);
            }
        }
    }

    fn start(&mut self, index: usize) {
        let are_dependencies_met = self.are_dependencies_met(index);
        let service = &mut self.services[index];
        assert!(
            service.process.is_none() && service.result.is_none(),
            "{service:?}"
        );
        assert!(are_dependencies_met || service.may_skip_dependencies);
        if let Some((earliest, _)) = service.restart_window.take() {
            assert!(self.now >= earliest, "{index} restarts too early");
        }
        service.process = Some(Process {
            started: self.now,
            is_ready: service.rules.readiness == ReadinessRule::AtStart,
            ..Process::default()
        });
        if self.random.below(10) == 0 {
            self.exit(index, Outcome::SetupFailure);
        } else {
            self.send(index, Event::Started);
        }
    }

    fn exit(&mut self, index: usize, outcome: Outcome) {
        self.send(index, Event::Exited(outcome));
        let Some(process) = self.services[index].process.take() else {
            return;
        };
        match process.stop_reason {
            None => self.expect_restart_policy(index, outcome, process.started),
            Some(StopReason::Failure) => self.expect_restart_policy(index, Outcome::Failure, process.started),
            Some(reason) => self.expect_request(index, reason, true),
        }
    }

    /// The manual's rules for an exit that nobody has requested.
    fn expect_restart_policy(&mut self, index: usize, outcome: Outcome, started: MonotonicTime) {
        let is_lithos = self.tool == Tool::Lithos;
        let service = &mut self.services[index];
        let RestartRules { policy, max_restarts } = service.rules.restart;
        let is_success = outcome == Outcome::Success;
        let is_own_exit = outcome == Outcome::Failure || is_success && !is_lithos;
        service.own_exits += u32::from(is_own_exit);
        let is_wanted = match policy {
            _ if outcome == Outcome::SetupFailure && !is_lithos => false,
            ServiceRestartPolicy::never => false,
            ServiceRestartPolicy::on_failure => !is_success,
            ServiceRestartPolicy::always => true,
        };
        let is_over_limit = is_own_exit && max_restarts.is_some_and(|max| service.own_exits > max);
        if !is_wanted || is_over_limit {
            service.result = Some(if is_success {
                FinalState::Finished
            } else {
                FinalState::Failed
            });
            return self.count(if is_wanted { "limit" } else { "no restart" });
        }
        let backoff = service.rules.backoff;
        let longest = backoff.max.max(backoff.first);
        if self.now >= started + longest || is_success && is_lithos {
            service.rapid_exits = 0;
        }
        let delay = (backoff.first * (1 << service.rapid_exits.min(20))).min(longest);
        service.rapid_exits += 1;
        service.unhealthy_exits += u32::from(outcome == Outcome::Unhealthy);
        let origin = if is_lithos { started } else { self.now };
        let floor = started + Duration::from_secs((outcome == Outcome::SetupFailure).into());
        let latest = origin + delay + delay * backoff.jitter_percent / 100;
        service.restart_window = Some(((origin + delay).max(floor), latest.max(floor)));
        service.may_skip_dependencies = !is_lithos;
        if service.rapid_exits > 2 {
            self.count("backoff");
        }
        if self.services[index].life.deadline() > Some((origin + delay).max(floor)) {
            self.count("jitter");
        }
    }

    fn expect_request(&mut self, index: usize, reason: StopReason, has_passed_dependencies: bool) {
        let service = &mut self.services[index];
        *service = Service {
            life: service.life,
            rules: service.rules,
            after: service.after.clone(),
            result: (reason == StopReason::Stop).then(|| service.result.unwrap_or(FinalState::Stopped)),
            may_skip_dependencies: reason == StopReason::Restart
                && has_passed_dependencies
                && self.tool == Tool::Vagga,
            ..Service::default()
        };
    }

    fn request(&mut self, index: usize, reason: StopReason, delay: Duration) {
        let life = self.services[index].life;
        let at = self.now + delay;
        self.send(index, Event::Stop(reason, at));
        match &mut self.services[index].process {
            Some(process) => {
                process.earliest_signal = match process.stop_reason.replace(reason) {
                    Some(_) => process.earliest_signal.min(at),
                    None => at,
                }
            }
            None => {
                let has_passed = life.started().is_some() && life.phase() != Phase::Waiting;
                self.expect_request(index, reason, has_passed);
            }
        }
    }

    fn report(&mut self, index: usize, event: Event) {
        let service = &mut self.services[index];
        let Some(process) = &mut service.process else {
            // A late report must have no effect.
            return self.send(index, event);
        };
        match event {
            Event::Ready => process.is_ready = true,
            Event::ReadinessTimeout if !process.is_ready && self.tool == Tool::Lithos => {
                process.has_timed_out = true
            }
            Event::Check(CheckStatus::Unhealthy) if process.is_ready => {
                if process.unhealthy_since.is_none() && self.now >= process.started + Duration::from_mins(10)
                {
                    service.unhealthy_exits = 0;
                }
                process.unhealthy_since.get_or_insert(self.now);
            }
            Event::Check(CheckStatus::Passing) => process.unhealthy_since = None,
            _ => return,
        }
        self.send(index, event);
    }

    fn advance(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            self.settle();
            let deadlines = self.services.iter().filter_map(|service| service.life.deadline());
            match deadlines.min().filter(|at| *at <= end) {
                Some(at) => self.now = at,
                None => break,
            }
        }
        self.now = end;
        self.settle();
    }

    fn step(&mut self) {
        let index = self.random.below(SERVICES as u64) as usize;
        match self.random.below(20) {
            0..=4 => self.exit(index, Outcome::Failure),
            5 | 6 => self.exit(index, Outcome::Success),
            7..=10 => self.report(index, Event::Ready),
            11 => self.report(index, Event::ReadinessTimeout),
            12 | 13 => self.report(index, Event::Check(CheckStatus::Unhealthy)),
            14 => self.report(index, Event::Check(CheckStatus::Passing)),
            15 | 16 => {
                let reasons = [StopReason::Stop, StopReason::Restart, StopReason::Recreate];
                let reason = self.random.pick(&reasons);
                let delay = self.random.pick(&[Duration::ZERO, GRACE]);
                self.request(index, reason, delay);
            }
            _ => {}
        }
        let millis = self.random.pick(&[0, 10, 150, 150, 1500, 1500, 30_000, 700_000]);
        self.advance(Duration::from_millis(millis));
    }
}

#[test]
fn services_follow_the_rules_of_both_tools() {
    let first_seed = std::env::var("SEED").map_or(0, |seed| seed.parse::<u64>().unwrap());
    let mut seen = BTreeMap::new();
    for seed in (0..600).map(|offset| first_seed.wrapping_add(offset)) {
        // The test harness shows this output only after a failure.
        println!("SEED={seed}");
        let mut random = Random(seed);
        let tool = random.pick(&[Tool::Vagga, Tool::Lithos]);
        let service = |index: usize| Service {
            rules: random_rules(tool, &mut random),
            after: Vec::from_iter((0..index).filter(|_| random.below(3) == 0)),
            ..Service::default()
        };
        let mut world = World {
            tool,
            services: (0..SERVICES).map(service).collect(),
            random,
            now: MonotonicTime::from_millis(1_000_000),
            seen,
        };
        world.settle();
        (0..80).for_each(|_| world.step());
        (0..SERVICES).for_each(|index| world.request(index, StopReason::Stop, Duration::ZERO));
        world.advance(2 * GRACE * SERVICES as u32);
        assert!(world.services.iter().all(|service| service.life.has_exited()));
        seen = world.seen;
    }
    let own_situations = [
        (Tool::Vagga, ["unready", "second kill"]),
        (Tool::Lithos, ["unhealthy restart", "jitter"]),
    ];
    for (tool, own) in own_situations {
        for situation in ["limit", "no restart", "backoff", "kill"].into_iter().chain(own) {
            assert!(
                seen.get(&(tool, situation)) > Some(&10),
                "{tool:?}, {situation}: {seen:?}"
            );
        }
    }
}
