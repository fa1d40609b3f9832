//! Tests the state machine on a simulated cluster, with a seeded simulation and with scenarios by subject.

mod cluster;
mod data;
mod faults;
mod node;
mod proxy;
mod release;
mod scenarios;
mod simulation;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Violation {
    /// Also two migrations at the same time.
    RepeatedJob,
    SecondWriter,
    LostWrite,
    DowngradedDatabase,
    FailedReleaseWentLive,
    /// A release whose web service was never ready has the result `Deployed`.
    UnstableReleaseCountsAsDeployed,
    ForgottenRelease,
    ReleaseDoesNotEnd,
    /// The site is broken after the last release has ended, although an earlier release has worked, and no alert is due.
    BadReleaseStays,
    GoodReleaseIsStuck,
    GoodReleaseWasReverted,
    /// By default, only a person replaces code that has served visitors.
    WorkingReleaseWasReplaced,
    MissingMigration,
    /// Restored data has met code or a job that is older than the restore, and is not its own.
    WrongCodeOnRestoredData,
    ScheduleHasStopped,
}

type Verdict = Result<(), Violation>;

fn check(holds: bool, violation: Violation) -> Verdict {
    holds.then_some(()).ok_or(violation)
}
