//! The local image store: release manifests, image indexes, and complete or partial images.
//!
//! ```text
//! STORAGE/carry/versions/APPLICATION/VERSION     signed release manifest
//! STORAGE/carry/index/IMAGE                      image index and file attributes
//! STORAGE/carry/configuration/IMAGE/             received configuration
//! STORAGE/carry/installed.json                   installed configuration versions
//! STORAGE/carry/good.json                        last known good images
//! STORAGE/carry/revoked.json                     revoked deploy keys that other nodes may still accept
//! IMAGE-DIR/.carry.IMAGE/                        partially downloaded image
//! ```
//!
//! Everything except `good.json` and `revoked.json` can be recovered from other nodes if it is lost.

mod building;
pub mod configuration;
mod given;
mod image;
pub mod keeping;
mod layouts;
pub mod revocations;
pub mod scheduled;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use serde::de::DeserializeOwned;
use serde::Serialize;

use self::building::{Building, Other};
use self::image::{Image, State};
use self::layouts::Layouts;
use self::versions::Versions;
use super::accept::Rules;
use super::exchange::Here;
use super::lines::Orders;
use super::reader::{self, Reader};
use super::record::{application_of, Record, CONFIGURATION};
use super::sandbox::Sandbox;
use crate::cluster::Now;
use crate::image::layout::Layout;
use crate::sys::fs::{remove_tree, replace};

/// Delay before a failed download or installation is retried.
const AGAIN: u64 = 10_000;
/// Time without new blocks after which a transfer counts as stalled.
const STALLED: u64 = 8000;
/// Time for which the data of an interrupted upload is kept.
const DAY: u64 = 24 * 3_600_000;
/// Maximum number of existing images that are searched for blocks of a new image.
const COMPARED: usize = 3;

/// The releases and images that are stored on this node.
#[derive(Debug)]
pub struct Stock {
    /// The signed manifests of all known releases.
    pub versions: Versions,
    /// The image indexes.
    pub layouts: Layouts,
    /// Applications whose images this node accepts.
    pub takes: BTreeSet<String>,
    /// The `image-dir` of each accepted application.
    pub image_dirs: BTreeSet<PathBuf>,
    /// The directory that stores received configuration before it is installed.
    arrivals: PathBuf,
    /// The images of all known releases, indexed by name.
    images: BTreeMap<String, Image>,
    /// Images that this node's roles need, or that are the source or target of a rollout.
    needed: BTreeSet<String>,
    /// The release that provides each configuration directory, indexed by directory name.
    counting: BTreeMap<String, Rc<Record>>,
    /// Time of the last call to `reconcile`.
    settled: u64,
}

impl Here for Stock {
    fn wants_version(&self, name: &str, mark: &str) -> bool {
        // Fetch the manifests of all applications, even those not accepted here, because this node may become
        // the leader.
        let is_configuration = name.split('/').next() == Some(CONFIGURATION);
        self.versions.wants(name, mark) && (!is_configuration || self.takes.contains(CONFIGURATION))
    }

    fn wants_index(&self) -> Vec<String> {
        self.wanted(|image| !image.is_described)
    }

    fn wants_blocks(&self) -> Vec<String> {
        self.wanted(|image| matches!(&image.state, State::Building(building) if building.is_searched()))
    }
}

impl Stock {
    /// Opens the store in `dir` and loads the saved manifests. Fails if its directories cannot be created.
    pub fn open(dir: &Path) -> Result<Stock, String> {
        let [versions, index, arrivals] = ["versions", "index", "configuration"].map(|name| dir.join(name));
        for path in [&versions, &index] {
            fs::create_dir_all(path).map_err(|e| format!("{}: {e}", path.display()))?;
        }
        Ok(Stock {
            versions: Versions::open(&versions),
            layouts: Layouts::new(&index),
            takes: BTreeSet::new(),
            image_dirs: BTreeSet::new(),
            arrivals,
            images: BTreeMap::new(),
            needed: BTreeSet::new(),
            counting: BTreeMap::new(),
            settled: 0,
        })
    }

    /// Returns the image settings of `application`, or the reason why this node does not accept it.
    pub fn sandbox(&self, rules: &Rules, application: &str) -> Result<Sandbox, String> {
        match (rules.takes(application), application) {
            (false, CONFIGURATION) => Err("its accept.yaml has no `configuration` section".into()),
            (false, _) => Err("the application is not listed under `applications` in its accept.yaml".into()),
            (true, CONFIGURATION) => Ok(Sandbox::plain(self.arrivals.clone())),
            (true, _) => Sandbox::read(application),
        }
    }

    /// Returns the newest release that uses `image`.
    pub fn record_of(&self, image: &str) -> Option<&Rc<Record>> {
        self.images.get(image).map(|image| &image.record)
    }

    /// Maps each configuration directory to all directories of the deployment that provided it.
    pub fn deployed_together(&self) -> BTreeMap<String, Vec<String>> {
        let origins = self.counting.iter();
        origins
            .map(|(name, record)| (name.clone(), record.said.directories.clone()))
            .collect()
    }

    /// Returns the newest release of each known image.
    pub fn records_of_images(&self) -> impl Iterator<Item = &Rc<Record>> {
        self.images.values().map(|image| &image.record)
    }

    /// Returns whether a role on this node needs the image, or the image is the source or target of a
    /// rollout.
    pub fn is_needed(&self, name: &str) -> bool {
        self.needed.contains(name)
    }

    /// Returns the path of the image if it is complete on this node.
    pub fn path(&self, name: &str) -> Option<PathBuf> {
        let image = self.images.get(name).filter(|image| image.is_there())?;
        Some(image.dir.as_ref()?.join(name))
    }

    /// Decides which images this node should store, and starts assembling the ones whose index is available.
    ///
    /// The wanted images are: images that roles need, images being uploaded to this node, the newest version
    /// of each accepted application, and the effective configuration.
    pub fn settle(&mut self, rules: &Rules, orders: &Orders, now: Now) {
        self.settled = now.steady;
        self.counting = configuration::counting(&self.versions, rules);
        self.needed = self.needed_by(orders);
        self.follow_records(now.steady);
        let names = Sandbox::names().into_iter().chain([CONFIGURATION.into()]);
        let sandbox = |name: String| self.sandbox(rules, &name).ok().map(|sandbox| (name, sandbox));
        let sandboxes: BTreeMap<String, Sandbox> = names.filter_map(sandbox).collect();
        self.takes = sandboxes.keys().cloned().collect();
        let applications = sandboxes.iter().filter(|(name, _)| *name != CONFIGURATION);
        self.image_dirs = applications.map(|(_, sandbox)| sandbox.images.clone()).collect();
        let newest = self.takes.iter().filter(|name| *name != CONFIGURATION);
        let newest = newest.filter_map(|application| self.versions.of(application).first().copied());
        let newest: BTreeSet<String> = newest
            .chain(self.counting.values())
            .map(|record| record.image().name.clone())
            .collect();
        for (name, image) in &mut self.images {
            let sandbox = sandboxes.get(&image.record.said.application);
            let is_offered = image.offered.is_some_and(|at| now.steady < at + DAY) && !image.is_there();
            image.is_wanted =
                sandbox.is_some() && (newest.contains(name) || self.needed.contains(name) || is_offered);
            image.look(name, sandbox, &self.layouts, now.steady);
        }
        for name in self.wanted(|image| image.is_described && !image.is_begun()) {
            self.begin(&name, &sandboxes, rules, now.steady);
        }
        self.sweep(sandboxes.values().map(|sandbox| &sandbox.images).collect());
    }

    fn needed_by(&self, orders: &Orders) -> BTreeSet<String> {
        let mut needed = orders.needed.clone();
        for (role, upgrade) in &orders.upgrades {
            let images = orders.roles.get(role).into_iter().flat_map(|role| &role.images);
            let applications = images.filter_map(|image| application_of(image)).chain([&**role]);
            let names = applications
                .flat_map(|name| [&upgrade.from, &upgrade.to].map(|version| format!("{name}/{version}")));
            needed.extend(names.filter_map(|name| Some(self.versions.get(&name)?.image().name.clone())));
        }
        needed
    }

    /// Prunes old releases and updates `images` to match the remaining ones.
    fn follow_records(&mut self, now: u64) {
        let (images, needed, counting) = (&self.images, &self.needed, &self.counting);
        self.versions.prune(|record| {
            let name = &record.image().name;
            // Keep the manifest of an image that may still be on disk until the image has been removed.
            let may_be_here = images
                .get(name)
                .is_none_or(|image| *image.record == *record && image.is_begun());
            may_be_here || needed.contains(name) || counting.values().any(|counts| **counts == *record)
        });
        let mut records: Vec<&Rc<Record>> = self.versions.all().collect();
        records.sort_by(|a, b| a.age().cmp(&b.age()));
        let newest: BTreeMap<&String, &Rc<Record>> = records
            .into_iter()
            .map(|record| (&record.image().name, record))
            .collect();
        self.images.retain(|name, _| {
            let stays = newest.contains_key(name);
            if !stays {
                self.layouts.remove(name);
            }
            stays
        });
        for (name, record) in newest {
            let image = self
                .images
                .entry(name.clone())
                .or_insert_with(|| Image::new(record, now));
            if image.record.image() != record.image() {
                *image = Image::new(record, now);
            }
            image.record = Rc::clone(record);
        }
    }

    fn begin(&mut self, name: &str, sandboxes: &BTreeMap<String, Sandbox>, rules: &Rules, now: u64) {
        let Some(record) = self.record_of(name).cloned() else {
            return;
        };
        let found = sandboxes
            .get(&record.said.application)
            .zip(self.layouts.get(record.image()));
        let begun = found.map(|(sandbox, layout)| {
            sandbox.permit(&layout, &record)?;
            Building::begin(
                &sandbox.images,
                record.image(),
                &layout,
                &self.others(&sandbox.images),
                rules.free,
            )
        });
        let Some(image) = self.images.get_mut(name) else {
            return;
        };
        match begun {
            None => image.is_described = false,
            Some(Ok(building)) => (image.state, image.moved) = (State::Building(Box::new(building)), now),
            Some(Err(why)) => image.fail(why, now),
        }
    }

    /// Returns the newest complete images in `dir`, from which a new image can reuse blocks.
    fn others(&self, dir: &Path) -> Vec<Other> {
        let there = self
            .images
            .values()
            .filter(|image| image.is_there() && image.dir.as_deref() == Some(dir));
        let mut records: Vec<&Record> = there.map(|image| &*image.record).collect();
        records.sort_by(|a, b| b.age().cmp(&a.age()));
        let other = |record: &Record| {
            let layout = self.layouts.get(record.image())?;
            Some(Other {
                name: record.image().name.clone(),
                layout,
            })
        };
        records.into_iter().filter_map(other).take(COMPARED).collect()
    }

    /// Removes partial images that are no longer wanted and configuration that has been superseded.
    fn sweep(&mut self, dirs: BTreeSet<&PathBuf>) {
        let is_wanted = |name: &str| {
            self.images
                .get(name)
                .is_some_and(|image| image.is_wanted && !image.is_there())
        };
        let halves = dirs.into_iter().flat_map(|dir| building::unfinished(dir));
        let mut old: Vec<PathBuf> = halves
            .filter(|(name, _)| !is_wanted(name))
            .map(|(_, path)| path)
            .collect();
        for (name, image) in &mut self.images {
            if image.record.is_configuration() && image.is_there() && !image.is_wanted {
                image.state = State::Known;
                old.push(self.arrivals.join(name));
            }
        }
        for path in old {
            remove_tree(&path).unwrap_or_else(|e| {
                log::warn!(
                    "cannot remove {}, which is no longer needed: {e}; it only uses disk space, so you \
                     can delete it by hand",
                    path.display()
                )
            });
        }
    }

    /// Checks that there is enough disk space for a new image. The error message states the required size.
    pub fn has_room(
        &self,
        name: &str,
        layout: &Layout,
        sandbox: &Sandbox,
        rules: &Rules,
    ) -> Result<(), String> {
        building::room_for(
            &sandbox.images,
            name,
            layout,
            &self.others(&sandbox.images),
            rules.free,
        )
    }

    /// Records that a client is uploading the image. The image is then wanted even if it is not the newest
    /// version.
    pub fn offer(&mut self, name: &str, now: u64) {
        if !self.images.contains_key(name) {
            self.follow_records(now);
        }
        if let Some(image) = self.images.get_mut(name).filter(|image| !image.is_there()) {
            image.offered = Some(now);
        }
    }

    /// Searches existing images for reusable blocks for one time slice, and installs the images that are
    /// complete.
    ///
    /// Returns whether more searching remains, and whether an image was installed or has failed.
    pub fn work(&mut self, now: u64) -> (bool, bool) {
        let (mut has_more, mut has_changed) = (false, false);
        for image in self.images.values_mut() {
            let State::Building(building) = &mut image.state else {
                continue;
            };
            if building.is_searched() && building.left() > 0 {
                continue;
            }
            image.moved = now;
            match building.search() {
                Ok(true) if building.left() == 0 => match building.finish() {
                    Ok(()) => (image.state, image.offered) = (State::There, None),
                    Err(why) => image.fail(why, now),
                },
                Ok(is_done) => has_more |= !is_done,
                Err(why) => image.fail(why, now),
            }
            has_changed |= !matches!(image.state, State::Building(_));
        }
        (has_more, has_changed)
    }

    /// Returns the numbers of the image's missing blocks, or `None` while they are not known yet.
    ///
    /// Fails if this node cannot store the image.
    pub fn missing(&self, name: &str) -> Result<Option<Vec<usize>>, String> {
        let image = self
            .images
            .get(name)
            .ok_or_else(|| format!("this node has no release that uses image {name}; deploy again"))?;
        match (&image.state, &image.trouble) {
            (State::There, _) => Ok(Some(Vec::new())),
            (State::Building(building), _) => {
                Ok(building.is_searched().then(|| building.missing().collect()))
            }
            (State::Known, Some((why, _))) => Err(why.clone()),
            (State::Known, None) => Ok(None),
        }
    }

    /// Writes a batch of blocks that starts with a line of block numbers. If any block is invalid, discards
    /// the batch and returns `false`.
    ///
    /// Fails if the image is unknown or cannot be written to disk.
    pub fn write(&mut self, name: &str, body: &[u8], now: u64) -> Result<bool, String> {
        let image = self
            .images
            .get_mut(name)
            .ok_or_else(|| format!("this node has no release that uses image {name}; deploy again"))?;
        let building = match (&mut image.state, &image.trouble) {
            (State::Building(building), _) if building.is_searched() => building,
            (State::Known, Some((why, _))) => return Err(why.clone()),
            // Ignoring the batch is safe, because the sender asks for the missing blocks again afterwards.
            _ => return Ok(true),
        };
        image.moved = now;
        building
            .take(body)
            .inspect_err(|why| image.fail(why.clone(), now))
    }

    /// Reads up to `max_bytes` of the `requested` blocks that this node has. The batch starts with a line of
    /// block numbers.
    ///
    /// Prefers the blocks that were sent least often. `random_seed` breaks ties.
    pub fn blocks(&mut self, name: &str, wanted: &str, most: usize, chance: usize) -> Option<Vec<u8>> {
        let image = self.images.get(name).filter(|image| image.is_begun())?;
        let (layout, path, building) = match &image.state {
            State::Building(building) => (building.layout(), building.path(), Some(building)),
            _ => (self.layouts.get(image.record.image())?, self.path(name)?, None),
        };
        let wanted = super::numbers::read(wanted, layout.blocks())?
            .into_iter()
            .flatten();
        let mut here: Vec<usize> = wanted
            .filter(|number| building.is_none_or(|building| building.has(*number)))
            .collect();
        let given = &mut self.images.get_mut(name)?.given;
        let from = given.least(&here, chance)?;
        here.rotate_left(from);
        here.truncate(reader::piece(&layout, &here, most));
        here.sort_unstable();
        given.count(&here);
        let mut body = super::numbers::write(here.iter().copied()).into_bytes();
        body.push(b'\n');
        let read = Reader::new(&path, &layout).and_then(|mut reader| {
            here.into_iter()
                .try_for_each(|number| reader.read(number, &mut body))
        });
        read.inspect_err(|e| {
            log::warn!(
                "cannot read image {} to send it to another node: {e}; check the disk, and whether the \
                 image was modified or deleted",
                path.display()
            )
        })
        .ok()?;
        Some(body)
    }

    /// Returns the locally available fraction of each image, indexed by name. Images without any block are
    /// omitted.
    pub fn parts(&self) -> BTreeMap<String, f64> {
        let parts = self
            .images
            .iter()
            .map(|(name, image)| (name.clone(), image.part()));
        parts.filter(|(_, part)| *part > 0.0).collect()
    }

    /// Returns the error of each wanted image that cannot be stored, indexed by image name.
    pub fn troubles(&self) -> BTreeMap<String, String> {
        let troubles = self.images.iter().filter(|(_, image)| image.is_wanted);
        troubles
            .filter_map(|(name, image)| Some((name.clone(), image.trouble.as_ref()?.0.clone())))
            .collect()
    }

    /// Returns the images that a client is currently uploading to this node.
    pub fn receives(&self, now: u64) -> BTreeSet<String> {
        let sent = self
            .images
            .iter()
            .filter(|(_, image)| image.offered.is_some_and(|at| now < at + STALLED));
        sent.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the wanted images whose download has stalled.
    pub fn stalled(&self, now: u64) -> Vec<String> {
        self.wanted(|image| !image.is_there() && now >= image.moved + STALLED)
    }

    /// Returns whether `deadline` has passed.
    pub fn is_due(&self, now: u64) -> bool {
        self.deadline().is_some_and(|at| at <= now)
    }

    /// Returns the time at which `reconcile` must be called even if no event occurs.
    pub fn deadline(&self) -> Option<u64> {
        let times = self.images.values().flat_map(|image| {
            let offered = [STALLED, DAY].map(|time| image.offered.map(|at| at + time));
            let stalled = image.is_awaited().then_some(image.moved + STALLED);
            offered
                .into_iter()
                .chain([stalled, image.trouble.as_ref().map(|(_, again)| *again)])
        });
        times.flatten().filter(|at| *at > self.settled).min()
    }

    /// Returns the wanted, error-free images that match `predicate`. Configuration comes first, then the
    /// images that roles need.
    fn wanted(&self, is_so: impl Fn(&Image) -> bool) -> Vec<String> {
        let wanted = self
            .images
            .iter()
            .filter(|(_, image)| image.is_wanted && image.trouble.is_none() && is_so(image));
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_by_key(|(name, image)| (!image.record.is_configuration(), !self.needed.contains(*name)));
        wanted.into_iter().map(|(name, _)| name.clone()).collect()
    }
}

/// Returns the sorted paths of the non-hidden entries of `dir`.
fn list(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

/// Loads a JSON state file. Returns the default value if the file is missing or corrupt.
fn load<T: DeserializeOwned + Default>(file: &Path) -> T {
    let value = fs::read(file).ok().map(|text| serde_json::from_slice(&text));
    let value = value.transpose().inspect_err(|e| {
        log::warn!(
            "ignoring the corrupt state file {}: {e}; continuing without its content, but check the \
             disk if this repeats",
            file.display()
        )
    });
    value.ok().flatten().unwrap_or_default()
}

fn store(file: &Path, value: &impl Serialize) -> Result<(), String> {
    let text = serde_json::to_vec(value).map_err(|e| e.to_string())?;
    replace(file, &text, 0o600).map_err(|e| format!("{}: {e}", file.display()))
}
