//! Applications, which the built-in scheduler runs.
//!
//! | Module | Contents |
//! |---|---|
//! | `model` | The data that the scheduler and the nodes exchange about an application |
//! | `cli` | `verwalter app` |
//! | `client` | The workstation's side of a release: its plan, its request and the display of its verdict |
//! | `server` | The request handlers and records of the distribution process |
//! | `admission` | The rules that a release or a sandbox must satisfy before a node accepts it |
//! | `machine` | The state machine that decides releases and jobs |
//! | `templates` | The built-in templates, which configure lithos, the network and Caddy |
//! | `node` | The logs, health reports, keys and external programs of one node |
//! | `backups` | Takes, checks and prunes the backups of volumes |
//! | `data` | Restores and moves volumes |
//! | `probes` | The checks of the path that requests take through one node |
//! | `web` | The daemon's request handlers for the web UI |

pub mod admission;
pub mod backups;
pub mod cli;
pub mod client;
pub mod data;
pub mod machine;
pub mod model;
pub mod node;
pub mod probes;
pub mod server;
pub mod templates;
pub mod web;
