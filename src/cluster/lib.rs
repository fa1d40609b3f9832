//! Cluster building blocks shared by cantal and verwalter: node identity, clocks, authentication of packets
//! and requests ([`ClusterKeyring`], [`auth`]), the API client of the command-line tools
//! ([`api_client`]), and the types of [`cantal`]'s API.

pub mod api_client;
pub mod auth;
pub mod cantal;
mod challenge;
mod clock;
pub mod graphql;
pub mod http;
mod identity;
mod key;
mod keyring;
mod machine_id;
pub mod monitoring;
mod random;
pub mod read_access;
pub mod status_errors;
pub mod subnet;

pub use challenge::AuthChallengeIssuer;
pub use clock::{ClockReading, WallAndMonotonicClock};
pub use identity::NodeIdentity;
pub use key::{ClusterSecretKey, DEFAULT_KEY_PATH as KEY_FILE, MAC_LEN};
pub use keyring::{ClusterKeyring, generate_next_key};
pub use machine_id::{MACHINE_ID_PATH as MACHINE_ID, MachineId};
pub use random::SeededRng;

/// The content of the UDP packets with which `verwalter check-ports` probes a firewall. The daemons ignore them.
pub const PORT_CHECK_PAYLOAD: &[u8] = b"orchestration port check";
