//! The daemon's event loop, which waits for events and advances each component in a fixed order.

use cluster::ClockReading;
use common::daemon::service_manager;
use sys::poller::EpollEventBuffer;
use sys::time::MonotonicTime;

use super::api::{self, graphql};
use super::outgoing_requests::OutgoingRequestKind;
use super::{
    APPLY_TOKEN, DISTRIBUTION_TOKEN, INSTANCE_EVENTS_TOKEN, PACKETS_TOKEN, SCHEDULER_TOKEN, SIGNALS_TOKEN,
    TIMER_SLACK, VerwalterDaemon,
};

impl VerwalterDaemon {
    /// Runs the event loop until SIGTERM, SIGINT or a system error. The error message is meant for the user.
    pub fn run(&mut self) -> Result<(), String> {
        service_manager::notify_ready();
        let mut watchdog = service_manager::ServiceWatchdog::from_environment();
        let mut events = EpollEventBuffer::new();
        loop {
            // If the previous iteration handled any event other than election packets, it may have left work
            // to finish. The next wake-up must then run a full iteration.
            let may_stay_idle = has_only_packets(&events);
            let now = self
                .wait(&mut events, may_stay_idle)
                .map_err(|e| format!("epoll: {e}"))?;
            if events.iter().any(|event| event.token == SIGNALS_TOKEN) && !self.signals.drain().is_empty() {
                return Ok(());
            }
            // The poll of cantal's node list runs an iteration every few seconds.
            watchdog.ping_if_due(now.monotonic);
            self.turn(&events, now);
        }
    }

    /// Waits until a full iteration of the event loop is needed, and returns the current time.
    ///
    /// An idle node mostly receives heartbeats that change nothing. If `may_stay_idle` is set, this function
    /// handles such heartbeats itself and keeps waiting.
    fn wait(&mut self, events: &mut EpollEventBuffer, may_stay_idle: bool) -> std::io::Result<ClockReading> {
        let due = self.deadline();
        loop {
            let polls = [
                self.backends.deadline(),
                self.request_path.deadline(),
                self.mesh.deadline(),
            ];
            let wake_at = polls
                .into_iter()
                .flatten()
                .fold(due.min(self.network.deadline()), MonotonicTime::min);
            self.poller.wait(events, Some(wake_at))?;
            let now = self.clock.read();
            if events.iter().any(|event| event.token == INSTANCE_EVENTS_TOKEN) {
                self.instance_events.drain();
                self.snapshot_events.drain();
                self.instances.request_scan(now);
                self.backends.request_poll();
            }
            // The probes and the load balancer poll too often to run a full iteration each time.
            let has_path_changed = self.check_request_path(now);
            self.backends.turn(now);
            // Handle packets before timers. If a new leader was elected while this node was suspended, its
            // packet must be processed before the timeout for the old leader fires.
            if events.iter().any(|event| event.token == PACKETS_TOKEN) {
                self.network.receive(now.monotonic);
            }
            let is_routine = may_stay_idle && has_only_packets(events) && now.monotonic + TIMER_SLACK < due;
            if has_path_changed
                || self.backends.needs_render()
                || !(is_routine && self.network.heartbeat(now.monotonic))
            {
                return Ok(now);
            }
        }
    }

    /// Returns the earliest deadline of all components except the network layer.
    fn deadline(&self) -> MonotonicTime {
        let now = MonotonicTime::now();
        let all = [
            self.distribution.deadline(),
            Some(self.instances.deadline()),
            (self.instances.has_applications() && self.network.has_progress()).then_some(now),
            self.server.deadline(),
            self.client.deadline(),
            self.scheduling.deadline(),
            self.scheduling.commits.deadline(now),
            self.metrics.deadline(),
            self.active_schedule.deadline(now),
            graphql::deadline(self),
        ];
        all.into_iter()
            .flatten()
            .fold(self.next_peer_poll_at, MonotonicTime::min)
    }

    /// Saves and applies the schedule that an earlier iteration has received. This waits for the disk, so it
    /// returns a new clock reading.
    fn apply_schedule(&mut self, events: &EpollEventBuffer, now: ClockReading) -> ClockReading {
        let schedule = &mut self.active_schedule;
        let may_write = !schedule.is_settled()
            || schedule
                .deadline(now.monotonic)
                .is_some_and(|at| at <= now.monotonic)
            || events.iter().any(|event| event.token == APPLY_TOKEN);
        let responses = if may_write {
            self.network.with_heartbeats(|| schedule.turn(now.monotonic))
        } else {
            schedule.turn(now.monotonic)
        };
        for (id, response) in responses {
            self.server.respond(id, response);
        }
        if let Some(stamp) = schedule.take_saved() {
            self.network.on_schedule_saved(stamp);
        }
        self.clock.read()
    }

    /// Runs one full iteration of the event loop.
    fn turn(&mut self, events: &EpollEventBuffer, now: ClockReading) {
        self.client.process_events(events);
        while let Some((id, response)) = self.client.next_result() {
            self.handle_response(id, response, now);
        }
        self.poll_peers(now);
        self.poll_metrics(now);
        for (id, call) in self.instances.turn(&mut self.network, now) {
            self.send_request(call, OutgoingRequestKind::Instances(id));
        }
        if let Some(monitor) = &mut self.instances.data_monitor {
            for application in monitor.take_relocated() {
                // This fails only if the application has no role on this node.
                let _ = self.active_schedule.render(&application, now.monotonic);
            }
        }
        let now = self.apply_schedule(events, now);
        let actions = self.network.poll(now.monotonic);
        self.sync_leader_epoch();
        self.sync_application_network(now);
        for action in actions {
            self.handle_exchange_action(action, now);
        }
        self.update_distribution(events.iter().any(|event| event.token == DISTRIBUTION_TOKEN), now);
        self.advance_scheduler(events.iter().any(|event| event.token == SCHEDULER_TOKEN), now);
        api::serve_clients(self, events, now);
        self.history
            .turn(&self.options.hostname, &self.network, &self.instances, now);
        self.cluster_backup.turn(
            || !self.options.dry_run && self.network.status().is_leader,
            self.network.exchange().last().map(|schedule| schedule.data()),
            &self.options.storage,
            now.monotonic,
        );
        graphql::notify_subscribers(self, now);
        self.report_health(now);
        // Only the releases of applications have steps that are shorter than a heartbeat.
        if self.instances.has_applications() {
            self.network.announce_report(now.monotonic);
            if let Err(e) =
                self.instance_events
                    .watch(&self.options.lithos, &self.poller, INSTANCE_EVENTS_TOKEN)
            {
                log::debug!("cannot watch the instance states of lithos: {e}");
            }
            if self.instances.awaits_snapshot()
                && let Err(e) = self.snapshot_events.watch(&self.poller, INSTANCE_EVENTS_TOKEN)
            {
                log::debug!("cannot watch the state of the backups: {e}");
            }
        }
    }
}

/// Returns whether `events` contains nothing but election packets. Also true if it is empty.
fn has_only_packets(events: &EpollEventBuffer) -> bool {
    events.iter().all(|event| event.token == PACKETS_TOKEN)
}
