//! Cluster building blocks shared by cantal and verwalter: node identity, clocks, authentication of packets
//! and requests ([`ClusterKeyring`], [`auth`]), and the API client of the command-line tools
//! ([`api_client`]).

mod challenge;
mod clock;
mod key;
mod keys;
mod machine_id;
pub mod pass;
mod random;
pub mod remote;
pub mod subnet;

pub use challenge::Challenges;
pub use clock::{Clock, Now};
pub use key::{Key, CODE, FILE as KEY_FILE};
pub use keys::{next_key, Keys};
pub use machine_id::{MachineId, PATH as MACHINE_ID};
pub use random::Random;
