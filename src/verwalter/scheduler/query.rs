//! Questions to the operators' `query.wasm`, each in a process of its own, which ends with the answer. The loop
//! goes on meanwhile, as for the scheduler.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::frame::Kind;
use super::one_shot::OneShot;
use super::process::Command;
use super::worker::query::FILE;
use super::Limits;
use crate::sys::poller::Poller;

pub use super::worker::query::Question;

/// Questions at work. `T`: what each is for.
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
    /// For the module of a configuration directory. `poller` tells `token` when [`Queries::next`] has something
    /// to do.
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

    /// Whether there is a module to ask.
    pub fn is_there(&self) -> bool {
        self.module.exists()
    }

    /// Begins to ask. Errors: there can be no process.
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

    /// The next answer, or why there is none. To be called until it returns `None`.
    pub fn next(&mut self, now: u64) -> Option<(T, Result<Value, String>)> {
        let mut all = self.running.iter_mut().enumerate();
        let (index, answer) = all.find_map(|(index, (_, process))| Some((index, process.turn(now)?)))?;
        let value = answer.and_then(|text| serde_json::from_str(&text).map_err(|e| e.to_string()));
        Some((self.running.remove(index).0, value))
    }

    /// What is being asked.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.running.iter().map(|(what, _)| what)
    }

    /// When to call [`Queries::next`] though nothing happened.
    pub fn deadline(&self) -> Option<u64> {
        self.running.iter().map(|(_, process)| process.deadline()).min()
    }
}
