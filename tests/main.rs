//! Tests that span several crates, or that check the source text and the manual.
//!
//! They form one executable, because each further one would link all tools again.

// The fuzz targets import their macro from this crate.
extern crate self as libfuzzer_sys;

mod archive_corpus;
mod config;
mod contributor_guides;
mod fuzz_targets;
mod http_corpus;
mod http_crowd;
mod invariants;
mod module_layers;
mod recordings;
mod reference_pages;
mod release_simulation;
mod sources;
mod template_corpus;
