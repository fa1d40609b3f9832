//! Sends queries to the operator's `query.wasm`. Each query runs in its own worker process, so it does not
//! block the event loop.

use std::path::{Path, PathBuf};

use serde_json::Value;
use sys::poller::EpollPoller;
use sys::time::MonotonicTime;

use super::SchedulerResourceLimits;
use super::frame::SchedulerWorkerMessageKind;
use super::one_shot::OneShotSchedulerWorker;
use super::process::SchedulerWorkerCommand;
use super::worker::query::QUERY_MODULE_FILE;

pub use super::worker::query::WasmQueryRequest;

/// The `query.wasm` queries that are in progress. `T` is the caller's context for each query.
#[derive(Debug)]
pub struct WasmQueryRunner<T> {
    command: SchedulerWorkerCommand,
    limits: SchedulerResourceLimits,
    module: PathBuf,
    poller: EpollPoller,
    token: u64,
    running: Vec<(T, OneShotSchedulerWorker)>,
}

impl<T> WasmQueryRunner<T> {
    /// Creates a runner for the `query.wasm` in the configuration directory `config`. `poller` reports
    /// `token` when `next_response` has work to do.
    pub fn new(
        config: &Path,
        limits: SchedulerResourceLimits,
        poller: &EpollPoller,
        token: u64,
    ) -> WasmQueryRunner<T> {
        WasmQueryRunner::with_command(
            SchedulerWorkerCommand::current_exe(config, limits),
            config,
            limits,
            poller,
            token,
        )
    }

    pub(super) fn with_command(
        mut command: SchedulerWorkerCommand,
        config: &Path,
        limits: SchedulerResourceLimits,
        poller: &EpollPoller,
        token: u64,
    ) -> WasmQueryRunner<T> {
        command.argv.push(QUERY_MODULE_FILE.into());
        WasmQueryRunner {
            command,
            limits,
            module: config.join("scheduler/v1").join(QUERY_MODULE_FILE),
            poller: poller.clone(),
            token,
            running: Vec::new(),
        }
    }

    /// Returns true if `query.wasm` exists.
    pub fn module_exists(&self) -> bool {
        self.module.exists()
    }

    /// Starts a query. Fails if the worker process cannot be started.
    pub fn start_query(
        &mut self,
        context: T,
        request: &WasmQueryRequest,
        now: MonotonicTime,
    ) -> Result<(), String> {
        let text = serde_json::to_string(request).map_err(|e| e.to_string())?;
        let started = OneShotSchedulerWorker::start(
            &self.command,
            (&self.poller, self.token),
            (QUERY_MODULE_FILE, self.limits),
            (SchedulerWorkerMessageKind::Run, &text),
            now,
        );
        let process = started.map_err(|e| {
            format!(
                "cannot start the process for {QUERY_MODULE_FILE}: {e}; check the process and memory limits"
            )
        })?;
        self.running.push((context, process));
        Ok(())
    }

    /// Returns the result of the next finished query. Call this repeatedly until it returns `None`.
    pub fn next_response(&mut self, now: MonotonicTime) -> Option<(T, Result<Value, String>)> {
        let mut workers = self.running.iter_mut().enumerate();
        let (index, response) =
            workers.find_map(|(index, (_, process))| Some((index, process.poll(now)?)))?;
        let value = response.and_then(|text| serde_json::from_str(&text).map_err(|e| e.to_string()));
        Some((self.running.remove(index).0, value))
    }

    /// Returns the contexts of all queries that are in progress.
    pub fn pending(&self) -> impl Iterator<Item = &T> {
        self.running.iter().map(|(context, _)| context)
    }

    /// Returns the latest time at which `next_response` must be called, even without any event.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.running.iter().map(|(_, process)| process.deadline()).min()
    }
}
