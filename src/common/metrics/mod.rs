//! Metrics that a program publishes in files, so that other processes can read them while it runs.
//! `PREFIX.meta` describes the layout of `PREFIX.values`.
//!
//! [`meta`] parses the metadata format, and [`values`] decodes the values. [`reader`] reads both files with
//! strict limits, because the metric files of other processes are untrusted. A program publishes its own
//! metrics with [`MetricsWriter`].
//!
//! This module opens only the files that it is given. It does not use the network or timers.

pub mod instance;
pub mod instance_files;
pub mod job;
pub mod meta;
pub mod reader;
pub mod schedule;
pub mod values;
mod writer;

pub use meta::{MetricFieldKind, MetricLabels};
pub use writer::{MetricsWriter, PublishedMetricSpec};
