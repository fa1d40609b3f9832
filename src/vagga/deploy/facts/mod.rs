//! Reads the checkout, git and the built images, and answers the questions of [`crate::plan::facts`].

pub mod checkout;
mod env_files;
pub mod git;
pub mod image;
mod text_search;
