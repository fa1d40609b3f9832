//! What carriers tell, as JSON: one another, who deploys, and machines that join. Unknown keys are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_derive::{Deserialize, Serialize};

use super::accept::Grants;
use super::lines::{Activation, State, Upgrade};
use super::listing::Listing;
use super::record::Said;
use super::sandbox::Ids;
use super::volumes::PersistentConfigs;

/// What a machine tells others of itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct News {
    /// Its name in schedules.
    pub machine: String,
    /// Its place; may be empty.
    pub zone: String,
    /// Applications whose images it takes.
    pub takes: BTreeSet<String>,
    /// Marks of its records by `APPLICATION/VERSION`.
    pub versions: BTreeMap<String, String>,
    /// How much it has of images, by name, up to 1; without those of which it has nothing.
    pub images: BTreeMap<String, f64>,
    /// Why it has not more.
    pub troubles: BTreeMap<String, String>,
    /// Images that are being sent to it from outside.
    pub receives: BTreeSet<String>,
    /// By application.
    pub runs: BTreeMap<String, Running>,
    /// The permissions of the node's deploy keys. Release 0.10.0 does not send this field.
    pub grants: Option<Grants>,
    /// The effects of the node's latest configuration. Release 0.10.0 does not send this field.
    pub activation: Option<Activation>,
    /// The container files with a persistent volume, for each complete image. Empty for a 0.10 node.
    pub persistent: PersistentConfigs,
}

impl News {
    /// How much it has of an image.
    pub fn part(&self, image: &str) -> f64 {
        self.images.get(image).copied().unwrap_or_default()
    }
}

/// The version of an application that is in force on a machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Running {
    /// Its name.
    pub version: String,
    /// How it fares.
    pub state: State,
    /// Whether some instance started too recently to have proved that it stays up.
    #[serde(default)]
    pub is_observed: bool,
}

/// What one has to know to deploy an application to a machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    /// Its name.
    pub machine: String,
    /// Why it does not take the application.
    pub refusal: Option<String>,
    /// Other machines that do.
    pub others: BTreeMap<String, SocketAddr>,
    /// The maps of the sandbox.
    pub ids: Ids,
    /// The newest version that it knows.
    pub newest: Option<Said>,
    /// Of configuration: its directories as they are.
    pub directories: BTreeMap<String, Option<Listing>>,
    /// For each directory that was deployed, all directories of that deployment. Release 0.10.0 does not send this field.
    pub deployed_together: Option<BTreeMap<String, Vec<String>>>,
}

/// What a machine lacks of a version that it is offered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lacks {
    /// Both texts of the image.
    Description,
    /// It still compares the image with what it has: offer it again.
    Unknown,
    /// Blocks, by their [numbers](super::numbers).
    Blocks(String),
}

/// How far a version has come.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Course {
    /// Those that take the application, or are to run it.
    pub machines: BTreeMap<String, Machine>,
    /// Machines whose carrier does not answer.
    pub silent: BTreeSet<String>,
    /// Why no machine decides.
    pub lacks_leader: Option<String>,
    /// Of the role, if the toolbox brings it its versions.
    pub upgrade: Option<Upgrade>,
    /// Versions of the application that were deployed after this one.
    pub newer: BTreeSet<String>,
    /// For a configuration with `keys/`: the revoked keys that each node may still accept. Release 0.10.0 does not send this field.
    pub unrevoked_keys: Option<BTreeMap<String, BTreeSet<String>>>,
    /// Identifies the content that the version's name stands for on this node. Absent for a 0.10 node.
    pub content: Option<String>,
}

/// A machine in a [`Course`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// How much it has of the image, up to 1.
    pub part: f64,
    /// Why not more.
    pub why: Option<String>,
    /// The version that the schedule gives it.
    pub scheduled: Option<String>,
    /// The one that it has.
    pub runs: Option<Running>,
    /// For a configuration: its effects on the node, unless the node runs release 0.10.0.
    pub activation: Option<Activation>,
}

/// What a machine needs to become one of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Welcome {
    /// Name of the one that tells it.
    pub machine: String,
    /// What verwalter calls the cluster; may be empty.
    pub cluster: String,
    /// Its `accept.yaml`.
    pub accept: String,
}
