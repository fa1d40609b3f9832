//! Sends queries to the operator's `query.wasm`. Each query runs in its own worker process, so it does not
//! block the event loop.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::frame::Kind;
use super::one_shot::OneShot;
use super::process::Command;
use super::worker::query::FILE;
use super::Limits;
use crate::sys::poller::Poller;

pub use super::worker::query::Question;

/// The `query.wasm` queries that are in progress. `T` is the caller's context for each query.
#[derive(Debug)]
pub struct Queries<T> {
    command: Command,
    limits: Limits,
    module: PathBuf,
    poller: Poller,
    token: u64,
    running: Vec<(T, OneShot)>,
}

impl<T> Queries<T> {
    /// Creates a runner for the `query.wasm` in the configuration directory `config`. `poller` reports
    /// `token` when `next_response` has work to do.
    pub fn new(config: &Path, limits: Limits, poller: &Poller, token: u64) -> Queries<T> {
        Queries::with_command(Command::this(config, limits), config, limits, poller, token)
    }

    pub(super) fn with_command(
        mut command: Command,
        config: &Path,
        limits: Limits,
        poller: &Poller,
        token: u64,
    ) -> Queries<T> {
        command.argv.push(FILE.into());
        Queries {
            command,
            limits,
            module: config.join("scheduler/v1").join(FILE),
            poller: poller.clone(),
            token,
            running: Vec::new(),
        }
    }

    /// Returns true if `query.wasm` exists.
    pub fn is_there(&self) -> bool {
        self.module.exists()
    }

    /// Starts a query. Fails if the worker process cannot be started.
    pub fn ask(&mut self, what: T, question: &Question, now: u64) -> Result<(), String> {
        let text = serde_json::to_string(question).map_err(|e| e.to_string())?;
        let begun = OneShot::start(
            &self.command,
            (&self.poller, self.token),
            (FILE, self.limits),
            (Kind::Run, &text),
            now,
        );
        let process = begun.map_err(|e| {
            format!("cannot start the process for {FILE}: {e}; check the process and memory limits")
        })?;
        self.running.push((what, process));
        Ok(())
    }

    /// Returns the result of the next finished query. Call this repeatedly until it returns `None`.
    pub fn next(&mut self, now: u64) -> Option<(T, Result<Value, String>)> {
        let mut all = self.running.iter_mut().enumerate();
        let (index, answer) = all.find_map(|(index, (_, process))| Some((index, process.turn(now)?)))?;
        let value = answer.and_then(|text| serde_json::from_str(&text).map_err(|e| e.to_string()));
        Some((self.running.remove(index).0, value))
    }

    /// Returns the contexts of all queries that are in progress.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.running.iter().map(|(what, _)| what)
    }

    /// Returns the latest time at which `next_response` must be called, even without any event.
    pub fn deadline(&self) -> Option<u64> {
        self.running.iter().map(|(_, process)| process.deadline()).min()
    }
}
