//! One toolkit from `git clone` to a self-healing cluster: vagga, lithos, cantal, verwalter.
//!
//! **These modules are no interface for other crates**: they move whenever that makes the code plainer. What
//! users rely on are commands, configuration and file formats. Tests and fuzz targets see them by the feature
//! `internals`. Without it the crate offers its programs only, and the compiler reports what none of them uses.
//!
//! Rooms, from the ground up: [`sys`] (the kernel), [`config`] (guarded YAML), `cli` (command lines),
//! `metrics` (files of numbers), [`container`] (a root file system as data, and its interpreter), `secrets` (keys), `image`
//! (what is in an image, as text), `daemon` (what every long-lived program needs), `http`, `graphql`, `cluster` (what the
//! daemons of a cluster share), `carrier` (images on their way to machines), then the tools. A room uses those before it, never those after it, and tools never import one another.
//! `CONTRIBUTING.md` explains how to extend them.
#![deny(unsafe_code)]
// With a single tool the rooms below it have parts that only the others use.
#![cfg_attr(
    not(all(
        feature = "vagga",
        feature = "lithos",
        feature = "cantal",
        feature = "verwalter"
    )),
    allow(dead_code, unused_imports)
)]

#[cfg(feature = "internals")]
pub use rooms::*;
#[cfg(not(feature = "internals"))]
use rooms::*;

#[path = ""]
mod rooms {
    #[cfg(feature = "cantal")]
    pub mod cantal;
    #[cfg(feature = "verwalter")]
    pub mod carrier;
    #[cfg(any(feature = "vagga", feature = "lithos", feature = "cluster"))]
    pub mod cli;
    #[cfg(feature = "cluster")]
    pub mod cluster;
    #[cfg(any(feature = "vagga", feature = "lithos", feature = "cluster"))]
    pub mod config;
    pub mod container;
    #[cfg(any(feature = "vagga", feature = "lithos", feature = "cluster"))]
    pub mod daemon;
    #[cfg(feature = "cluster")]
    pub mod graphql;
    #[cfg(feature = "cluster")]
    pub mod http;
    #[cfg(any(feature = "vagga", feature = "lithos", feature = "verwalter"))]
    pub mod image;
    #[cfg(feature = "lithos")]
    pub mod lithos;
    #[cfg(any(feature = "lithos", feature = "cluster"))]
    pub mod metrics;
    #[cfg(any(feature = "lithos", feature = "verwalter"))]
    pub mod secrets;
    #[allow(unsafe_code)]
    pub mod sys;
    #[cfg(feature = "test-tools")]
    pub mod test_tools;
    #[cfg(feature = "vagga")]
    pub mod vagga;
    #[cfg(feature = "verwalter")]
    pub mod verwalter;
}

/// What `src/bin` starts.
pub mod programs {
    #[cfg(feature = "cantal")]
    pub use crate::cantal::main as cantal;
    #[cfg(feature = "lithos")]
    pub use crate::lithos::multicall::main as lithos;
    #[cfg(feature = "test-tools")]
    pub use crate::test_tools::refuse_syscalls::main as refuse_syscalls;
    #[cfg(feature = "vagga")]
    pub use crate::vagga::main as vagga;
    #[cfg(feature = "verwalter")]
    pub use crate::verwalter::main as verwalter;
}

#[path = "../tests/skip/mod.rs"]
#[cfg(test)]
mod skip;
