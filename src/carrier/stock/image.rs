//! Tracks the local state of one image that a release refers to.

use std::path::PathBuf;
use std::rc::Rc;

use super::building::{self, Building};
use super::given::Given;
use super::layouts::Layouts;
use super::AGAIN;
use crate::carrier::record::Record;
use crate::carrier::sandbox::Sandbox;

/// The download state of an image on this node.
#[derive(Debug)]
pub enum State {
    /// A release refers to the image, but the download has not started.
    Known,
    /// The image is being assembled from blocks.
    Building(Box<Building>),
    /// The image is complete and installed in its directory.
    There,
}

/// An image in the local store, with its download state.
#[derive(Debug)]
pub struct Image {
    /// The newest release that uses the image.
    pub record: Rc<Record>,
    /// The directory that stores the image. `None` if this node does not accept the application.
    pub dir: Option<PathBuf>,
    pub is_described: bool,
    pub state: State,
    /// The error that prevents storing the image, and the time of the next attempt.
    pub trouble: Option<(String, u64)>,
    /// Whether a failure has been logged. Only the first failure is logged.
    has_failed: bool,
    pub is_wanted: bool,
    /// Time at which the image became wanted or last received a block.
    pub moved: u64,
    pub given: Given,
    /// Time of the last upload request for the image from a deployment client.
    pub offered: Option<u64>,
}

impl Image {
    pub fn new(record: &Rc<Record>, now: u64) -> Image {
        Image {
            record: Rc::clone(record),
            dir: None,
            is_described: false,
            state: State::Known,
            trouble: None,
            has_failed: false,
            is_wanted: false,
            moved: now,
            given: Given::default(),
            offered: None,
        }
    }

    /// Updates the state from the disk, because other programs may remove or copy images.
    ///
    /// `sandbox` is `None` if this node does not accept the application.
    pub fn look(&mut self, name: &str, sandbox: Option<&Sandbox>, layouts: &Layouts, now: u64) {
        let dir = sandbox.map(|sandbox| sandbox.images.clone());
        let is_there = dir.as_ref().is_some_and(|dir| dir.join(name).exists());
        if dir != self.dir || self.is_there() && !is_there || !self.is_wanted && !self.is_there() {
            self.state = State::Known;
        }
        if !self.is_awaited() {
            self.moved = now;
        }
        self.trouble.take_if(|(_, again)| *again <= now || is_there);
        (self.dir, self.is_described) = (dir, layouts.has(self.record.image()));
        let Some(sandbox) = sandbox.filter(|_| is_there && !self.is_begun()) else {
            return;
        };
        (self.state, self.offered) = (State::There, None);
        // The same content may have been deployed again with a signature that the sandbox has started to
        // require.
        let image = self.record.image();
        let is_permitted = || {
            layouts
                .get(image)
                .is_some_and(|layout| sandbox.permit(&layout, &self.record).is_ok())
        };
        if !building::is_signed(&sandbox.images, image) && is_permitted() {
            building::sign(&sandbox.images, image).unwrap_or_else(|e| log::error!("{name}.sig: {e}"));
        }
    }

    pub fn part(&self) -> f64 {
        match &self.state {
            State::Known => 0.0,
            // Report at least 0.01, because a node with one block can already serve it. Round down to tenths
            // to limit the number of announcements.
            State::Building(building) => match building.part() {
                0.0 => 0.0,
                part => ((part * 10.0).floor() / 10.0).clamp(0.01, 0.99),
            },
            State::There => 1.0,
        }
    }

    pub fn is_begun(&self) -> bool {
        !matches!(self.state, State::Known)
    }

    pub fn is_there(&self) -> bool {
        matches!(self.state, State::There)
    }

    pub fn is_awaited(&self) -> bool {
        self.is_wanted && self.trouble.is_none() && !self.is_there()
    }

    /// Records a failure, frees the disk space of the partial image and schedules a retry.
    pub fn fail(&mut self, why: String, now: u64) {
        if let State::Building(building) = std::mem::replace(&mut self.state, State::Known) {
            building.abandon();
        }
        if !std::mem::replace(&mut self.has_failed, true) {
            log::warn!("{why}");
        }
        self.trouble = Some((why, now + AGAIN));
    }
}
