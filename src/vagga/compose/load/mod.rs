//! Reads Compose files into one merged and interpolated tree.

pub mod document;
pub mod extends;
pub mod paths;
pub mod tree;
