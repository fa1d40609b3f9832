//! What cantal and verwalter share about the machines of a cluster: who they are, which packets and requests
//! to believe ([`Keys`], [`pass`]), and how the programs of the command line ask a daemon ([`remote`]).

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
