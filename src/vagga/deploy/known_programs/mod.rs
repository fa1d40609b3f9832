//! What vagga assumes about other programs, such as PostgreSQL's port or Django's development server.
//!
//! The planner asks these modules, and names no program itself. An assumption can be wrong, so the deploy file must be
//! able to override each result.

pub mod caches;
pub mod command_line;
mod command_words;
pub mod data_stores;
pub mod django;
pub mod nginx;
pub mod postgres;
pub mod proxies;
pub mod servers;
pub mod traefik;
