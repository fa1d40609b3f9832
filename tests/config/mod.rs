//! Integration tests for configuration loading.

mod corpus;
mod hostile;
mod project;
mod schema;
