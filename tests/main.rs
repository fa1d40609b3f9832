//! Tests that span several modules, or that check the source text and the manual.
//!
//! They are compiled into the library's test executable. As separate Cargo targets, they would need a second
//! compilation of the whole library.

mod archive_corpus;
mod config;
mod http_corpus;
mod http_crowd;
mod invariants;
mod module_layers;
mod reference_pages;
mod released_names;
mod sources;
mod template_corpus;
