//! Deploys to this node: applies the confirmed schedule and supervises the image distribution process.

mod activation;
pub mod active_schedule;
pub mod distribution_supervisor;
mod query_module;

use super::VerwalterDaemon;
use crate::cluster::ClockReading;

impl VerwalterDaemon {
    /// Exchanges state with the image distribution process. `is_readable` means that its socket has data.
    pub fn update_distribution(&mut self, is_readable: bool, now: ClockReading) {
        let components = (
            &self.network,
            &self.active_schedule,
            &self.instances,
            &self.scheduling,
        );
        if self.distribution.turn(components, is_readable, now.monotonic) {
            self.scheduling.request_run(now);
        }
        self.active_schedule
            .set_images(self.distribution.images_if_reported(now.monotonic), now.monotonic);
    }
}
