//! Configures Caddy, the reverse proxy that terminates HTTPS for the applications.

pub mod caddy;
mod caddy_files;
mod caddy_log;
mod caddy_proxy;
pub mod caddy_reload;
mod caddy_site;
pub mod console_site;
mod copy_login;
pub mod listener;
pub mod node_token;
pub mod request_log_rotation;
