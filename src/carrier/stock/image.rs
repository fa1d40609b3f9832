//! An image that some version names, and how much of it is on this machine.

use std::path::PathBuf;
use std::rc::Rc;

use super::building::{self, Building};
use super::given::Given;
use super::layouts::Layouts;
use super::AGAIN;
use crate::carrier::record::Record;
use crate::carrier::sandbox::Sandbox;

/// How far an image is here.
#[derive(Debug)]
pub enum State {
    /// A version names it.
    Known,
    /// Its blocks come.
    Building(Box<Building>),
    /// All of it is in place.
    There,
}

/// See the module.
#[derive(Debug)]
pub struct Image {
    /// The newest one that names it.
    pub record: Rc<Record>,
    /// The directory that it belongs into; none: it does not belong here.
    pub dir: Option<PathBuf>,
    pub is_described: bool,
    pub state: State,
    /// Why it cannot be had now, and when it is tried again.
    pub trouble: Option<(String, u64)>,
    /// That is logged once.
    has_failed: bool,
    pub is_wanted: bool,
    /// When it was wanted first, or got a block last.
    pub moved: u64,
    pub given: Given,
    /// When it was last sent to this machine from outside.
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

    /// Finds out what is on the disk: others remove images, and copy them there. `sandbox`: none if it does not belong here.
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
        // The same content may have been deployed again, with a signature that the sandbox asks for by now.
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
            // A machine with a single block can give it. Tenths, so that others hear of it ten times and not a thousand.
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

    /// Gives back the room that it has taken.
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
