//! What vagga assumes about other programs.

mod command_words;
pub mod credential_names;
pub mod servers;
pub mod traefik;
