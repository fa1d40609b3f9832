//! Decides the life of a service. vagga and lithos both drive this crate, so a service behaves in production as it does in
//! development. The crate performs no I/O: its callers pass in the events and the time.
//!
//! [`ServiceLifecycle`] is the table of states and events for one instance. [`LifecycleRules`] holds every deliberate
//! difference between its callers, and [`order`] relates a service to its dependencies.

mod backoff;
mod check_failure;
pub mod health;
pub mod order;
mod rules;
mod service;
#[cfg(test)]
mod simulation_tests;
mod stopwatch;

pub use backoff::{Backoff, DelayOrigin};
pub use check_failure::{CheckFailure, CheckStatus};
pub use rules::{LifecycleRules, Outcome, ReadinessRule, UnhealthyPolicy};
pub use service::{
    Action, Event, FinalState, Phase, Readiness, RestartCounts, ServiceLifecycle, StopReason, StopStep,
};
pub use stopwatch::Stopwatch;
