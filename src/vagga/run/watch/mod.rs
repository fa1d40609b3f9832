//! Supervises running processes.
//!
//! [`launcher`] is the event loop outside of the containers, and [`init_channel`] connects it to each
//! container's init process. Decisions are made by two state machines without I/O: [`group`] in the launcher
//! and [`pid1`] in the init process.

mod appearance;
pub mod background;
pub mod control;
pub mod door;
pub mod group;
pub mod launcher;
pub mod link;
pub mod log;
pub mod names;
pub mod neighbour;
mod output;
pub mod pid1;
pub mod prober;
mod relay;
pub mod single;
pub mod started;
mod status;
pub mod supervise;
pub mod terminal;
