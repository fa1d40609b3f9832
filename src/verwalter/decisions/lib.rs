//! verwalter's decisions, as state machines that perform no I/O.
//!
//! The caller passes in events and the time, and performs the resulting actions. Tests can therefore simulate
//! whole clusters, without the daemon or Lua.

pub mod election;
pub mod image_exchange;
pub mod releases;
pub mod schedule_exchange;
