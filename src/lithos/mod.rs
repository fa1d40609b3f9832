//! lithos: containers in production. Supervises processes in sandboxes that files on the host and in the
//! image describe. Nothing here downloads, builds or listens to a network.
//!
//! | to follow | begin with |
//! |---|---|
//! | a restart | `tree/machine` decides it, [`tree`] starts a knot, [`knot`] makes the container and watches its program |
//! | a reload | `tree/configuration` |
//! | a rule about what a container may do | [`policy`], which `lithos_check`, the tree and the knot ask |
//! | one of the other programs | the folder of its name |

pub mod check;
pub mod clean;
pub mod cmd;
pub mod config;
pub mod crypt;
pub mod history;
pub mod image;
pub mod init;
pub mod instance;
pub mod knot;
pub mod log;
pub mod mkdev;
pub mod multicall;
pub mod network;
pub mod once;
pub mod options;
pub mod policy;
pub mod ps;
pub mod running;
pub mod switch;
pub mod tree;
