//! A container toolkit that covers everything from development to a self-healing cluster: vagga, lithos,
//! cantal and verwalter.
//!
//! **These modules are not a public API** and may change at any time. The stable interfaces are the commands,
//! the configuration and the file formats. Tests and fuzz targets access the modules through the `internals`
//! feature. Without that feature, the crate exports only its programs, so the compiler can report unused
//! code.
//!
//! The modules form layers, from lowest to highest:
//!
//! * [`sys`]: kernel interfaces
//! * [`config`]: YAML parsing with resource limits
//! * `lithos_config`: the lithos settings that verwalter also reads
//! * `application`: the description of a release, which vagga writes and verwalter reads
//! * `cli`: command-line parsing
//! * `metrics`: metrics files
//! * [`container`]: declarative root file systems and their setup
//! * `secrets`: keys
//! * `image`: text descriptions of image contents
//! * `daemon`: support code for long-running programs
//! * `http` and `graphql`
//! * `cluster`: code shared by the cluster daemons
//! * the four tools
//!
//! A layer may only use the layers before it, and the tools never import one another. `CONTRIBUTING.md`
//! explains how to extend them.
#![deny(unsafe_code)]
// When only some tools are built, the shared layers contain code that only the other tools use.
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
pub use layers::*;
#[cfg(not(feature = "internals"))]
use layers::*;

#[path = ""]
mod layers {
    #[cfg(any(feature = "vagga", feature = "verwalter"))]
    pub mod application;
    #[cfg(feature = "cantal")]
    pub mod cantal;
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
    #[cfg(any(feature = "lithos", feature = "verwalter"))]
    pub mod lithos_config;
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

/// Entry points of the executables in `src/bin`.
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

#[path = "../tests/mod.rs"]
#[cfg(test)]
mod integration;

// The integration tests share code with the fuzz targets, which import this crate by name.
#[cfg(test)]
extern crate self as orchestration;
