//! Decides the production value of each variable, and refuses missing and development values.

pub mod build_secrets;
pub mod ciphertext;
pub mod development_secrets;
pub mod env_files;
pub mod env_text;
pub mod imported_urls;
pub mod missing_values;
pub mod passwords;
pub mod production_values;
pub mod shell_variables;
pub mod variables;
