//! Tests that span several crates, or that check the source text and the manual.
//!
//! They form one executable, because each further one would link all tools again.

mod archive_corpus;
mod config;
mod contributor_guides;
mod http_corpus;
mod http_crowd;
mod invariants;
mod module_layers;
mod recordings;
mod reference_pages;
mod release_simulation;
mod sources;
mod template_corpus;
