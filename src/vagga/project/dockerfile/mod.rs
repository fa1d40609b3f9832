//! Parses Dockerfiles and plans their stages, so that `!Dockerfile` can build from an unmodified file.
//!
//! This module only reads files. `config::dockerfile_expansion` turns a plan into build steps, and
//! `build::dockerfile` executes them.

pub mod context;
pub mod context_source;
pub mod flag_value;
pub mod health_check;
pub mod instruction;
mod lexer;
pub mod mount;
pub mod release_context;
pub mod sources;
pub mod stage;
pub mod static_variables;
pub mod words;
