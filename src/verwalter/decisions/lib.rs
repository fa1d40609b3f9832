//! verwalter's decisions, as state machines that perform no I/O.
//!
//! The caller passes in events and the time, and performs the resulting actions. Tests can therefore simulate
//! whole clusters, without the daemon or Lua.

pub mod applications;
pub mod election;
pub mod image_exchange;
mod json;
pub mod placement;
pub mod releases;
pub mod schedule_exchange;
