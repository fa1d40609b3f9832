//! Marks the schedules that were computed after the owner excluded nodes from the quorum.
//!
//! The excluded nodes can return with a later epoch or timestamp, for example if two of three boot together and elect
//! a leader. The time of the exclusion therefore outranks both. Every later schedule inherits it.

use std::path::Path;
use std::rc::Rc;

use sys::time::UnixTime;

use super::ClusterSchedule;

/// The file in a surviving node's storage directory that holds the time of the latest exclusion.
pub const EXCLUSION_FILE: &str = "exclusion.json";
const SCHEDULE_KEY: &str = "nodes_excluded_at";

pub fn read_exclusion_time(storage: &Path) -> Option<UnixTime> {
    serde_json::from_slice(&std::fs::read(storage.join(EXCLUSION_FILE)).ok()?).ok()
}

impl ClusterSchedule {
    pub fn exclusion_time(&self) -> Option<UnixTime> {
        self.data.get(SCHEDULE_KEY)?.as_u64().map(UnixTime::from_millis)
    }

    pub fn with_exclusion_time(self: Rc<Self>, time: Option<UnixTime>) -> Rc<ClusterSchedule> {
        let Some(time) = time.filter(|_| time > self.exclusion_time()) else {
            return self;
        };
        let mut data = self.data().clone();
        data.insert(SCHEDULE_KEY.into(), time.as_millis().into());
        Rc::new(ClusterSchedule::new(
            data,
            self.stamp.timestamp,
            self.stamp.origin,
        ))
    }
}

#[cfg(test)]
mod tests {
    use cluster::MachineId;

    use super::*;
    use crate::schedule::order::sort_newest_first;

    #[test]
    fn the_survivors_schedule_outranks_a_later_timestamp() {
        let (at, origin) = (UnixTime::from_millis, MachineId::from_bytes(&[1; 16]).unwrap());
        let schedule = |time| Rc::new(ClusterSchedule::new(serde_json::Map::new(), at(time), origin));
        let survivors = schedule(10).with_exclusion_time(Some(at(5)));
        let mut all = [
            schedule(30),
            schedule(20).with_exclusion_time(Some(at(4))),
            survivors.clone(),
        ];
        sort_newest_first(&mut all);
        assert_eq!(all[0], survivors);
    }
}
