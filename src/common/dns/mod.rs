//! Name resolution for containers, in development and in production.

pub mod hosts;
mod message;
pub mod resolv_conf;
pub mod server;
mod upstream;

use std::net::Ipv4Addr;

/// The address of Docker's DNS server, which many nginx configurations contain.
pub const SERVER_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
pub const PORT: u16 = 53;
