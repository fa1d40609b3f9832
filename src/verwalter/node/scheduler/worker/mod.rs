//! The scheduler worker process. The daemon starts it by running its own executable under the name
//! `WORKER_PROCESS_NAME`.
//!
//! The worker reads the application metadata in `runtime/`, loads `main.lua` or `scheduler.wasm`, and then
//! waits for inputs. Each run of the operator's code happens in a forked child, so runs cannot affect each other
//! and their memory is freed immediately. The built-in scheduler runs in the worker itself, and keeps its typed
//! state between runs. Before any scheduler runs, a seccomp filter blocks all system calls except those needed
//! for memory, forking and the two pipes to the daemon.

#[cfg(test)]
mod application_tests;
mod builtin;
mod code;
mod confinement;
mod lua;
mod lua_json;
mod lua_placer;
mod outcome;
mod preview;
pub(crate) mod query;
pub(crate) mod unhandled_actions;
pub mod unread;
#[cfg(feature = "wasm")]
pub mod wasm;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::code::SchedulerSourceFiles;
use self::outcome::SchedulerResultAndOutput;
#[cfg(feature = "wasm")]
use self::wasm::LoadedWasmModule;
use sys::descriptors::take_inherited;
use sys::inotify::InotifyWatcher;
use sys::path::ConfinedRootDir;
use sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use sys::time::UnixTime;
use verwalter_model::application::status::{STATE_KEY, has_application_state};
use verwalter_model::schedule::canonical;

use super::frame::{SchedulerWorkerMessage, SchedulerWorkerMessageKind};
use crate::scheduler::runtime::cache::RuntimeMetadataCache;
use crate::scheduler::runtime::{self, LoadedRuntimeMetadata, files};

pub use self::outcome::SchedulerResourceLimits;

/// The `argv[0]` that makes the executable run as the scheduler worker.
pub const WORKER_PROCESS_NAME: &str = "verwalter-scheduler";
/// The file descriptors that the worker inherits: its input pipe, its output pipe and the daemon's inotify
/// descriptor.
pub const INHERITED_FDS: [i32; 3] = [3, 4, 5];

/// The environment variable that holds the path of the file in which the application metadata from `runtime/`
/// is cached.
pub const METADATA_CACHE_ENV_VAR: &str = "VERWALTER_KNOWN";

/// The environment variable that makes the worker load the built-in scheduler if the operator has none.
pub const BUILTIN_SCHEDULER_ENV_VAR: &str = "VERWALTER_BUILTIN_SCHEDULER";

/// The maximum number of unreadable metadata files that are reported individually.
const MAX_PROBLEMS: usize = 100;

const DROPPED_APPLICATIONS_ERROR: &str = "the scheduler does not place the cluster's applications, which would stop them; in \
     scheduler/v1/main.lua, call `require(\"toolbox/applications\").place(plan)` before `plan:schedule()`";

/// The result of a scheduler run, as sent from the worker to the daemon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SchedulerRunReport {
    /// The new schedule, or `None` if the run failed.
    pub schedule: Option<Map<String, Value>>,
    /// The error message, if the run failed.
    pub error: Option<String>,
    /// The scheduler's responses to actions, by action ID.
    pub answers: Map<String, Value>,
    /// The output that the scheduler printed.
    pub log: String,
}

impl From<SchedulerResultAndOutput> for SchedulerRunReport {
    fn from(outcome: SchedulerResultAndOutput) -> SchedulerRunReport {
        let (schedule, error) = match outcome.schedule {
            Ok(schedule) => (Some(schedule), None),
            Err(error) => (None, Some(error)),
        };
        SchedulerRunReport {
            schedule,
            error,
            answers: outcome.responses.into_iter().collect(),
            log: outcome.log,
        }
    }
}

/// A scheduler that is loaded and ready to run: `scheduler.wasm` if it exists, otherwise `main.lua` or the built-in one.
pub enum LoadedScheduler {
    Builtin(builtin::BuiltinScheduler),
    /// A scheduler loaded from `main.lua`.
    Lua(lua::LuaScheduler),
    /// A scheduler loaded from `scheduler.wasm`.
    #[cfg(feature = "wasm")]
    Wasm(Box<LoadedWasmModule>),
}

impl LoadedScheduler {
    /// Loads the scheduler from `code`. Fails if the code is invalid.
    pub fn load(
        code: SchedulerSourceFiles,
        limits: SchedulerResourceLimits,
    ) -> Result<LoadedScheduler, String> {
        match code.wasm_module() {
            Some(module) => {
                load_wasm(module, limits).map_err(|reason| format!("scheduler/v1/scheduler.wasm: {reason}"))
            }
            None => lua::LuaScheduler::load(code, limits).map(LoadedScheduler::Lua),
        }
    }

    /// Runs the scheduler with the JSON input `state`.
    pub fn run(&mut self, state: &str) -> SchedulerResultAndOutput {
        let mut outcome = match self {
            LoadedScheduler::Builtin(scheduler) => scheduler.run(state),
            LoadedScheduler::Lua(loaded_scheduler) => loaded_scheduler.run(state),
            #[cfg(feature = "wasm")]
            LoadedScheduler::Wasm(module) => module.run(state),
        };
        if matches!(&outcome.schedule, Ok(schedule) if drops_applications(state, schedule)) {
            outcome.schedule = Err(DROPPED_APPLICATIONS_ERROR.into());
            outcome.responses.clear();
        }
        outcome
    }
}

/// Returns whether `schedule` omits the applications that the previous schedule in the input `state` has.
fn drops_applications(state: &str, schedule: &Map<String, Value>) -> bool {
    // The substring search avoids parsing the input again in clusters without applications.
    if has_application_state(schedule) || !state.contains(STATE_KEY) {
        return false;
    }
    let state: Value = serde_json::from_str(state).unwrap_or_default();
    let has_entries = |value: &Value| value.as_object().is_some_and(|entries| !entries.is_empty());
    let had_applications = |parent: &Value| {
        parent.as_object().is_some_and(has_application_state)
            && has_entries(&parent[STATE_KEY]["applications"])
    };
    // A leader that has just started has not read the sandboxes yet.
    let has_applications = has_entries(&state["applications"]) || state["applications_unknown"] == true;
    let mut parents = state["parents"].as_array().into_iter().flatten();
    has_applications && parents.any(had_applications)
}

#[cfg(feature = "wasm")]
fn load_wasm(module: &[u8], limits: SchedulerResourceLimits) -> Result<LoadedScheduler, String> {
    let module = LoadedWasmModule::load(module, limits)?;
    module.check_exports("scheduler")?;
    Ok(LoadedScheduler::Wasm(Box::new(module)))
}

/// The error message that is reported if the operator provides a WebAssembly module, but verwalter was built
/// without the `wasm` feature.
#[cfg(not(feature = "wasm"))]
pub const MISSING: &str = "this verwalter was built without WebAssembly support; rebuild it with `make WASM=yes`, or remove the file";

#[cfg(not(feature = "wasm"))]
fn load_wasm(_: &[u8], _: SchedulerResourceLimits) -> Result<LoadedScheduler, String> {
    Err(MISSING.into())
}

/// Runs the worker process and returns its exit code, which is 0 if the daemon closed the pipe.
///
/// The arguments are the configuration directory, the memory limit in bytes and the time limit in
/// milliseconds. A fourth argument, `query.wasm`, makes the worker handle a query instead.
pub fn main() -> i32 {
    let mut arguments = std::env::args_os().skip(1);
    let config = arguments.next().map(PathBuf::from).unwrap_or_default();
    let mut number = || arguments.next()?.to_str()?.parse::<u64>().ok();
    let (Some(memory), Some(time)) = (number(), number()) else {
        common::cli::output::print_stderr(
            "verwalter-scheduler: this internal process must be started by the verwalter daemon\n",
        );
        return 2;
    };
    let limits = SchedulerResourceLimits {
        memory: usize::try_from(memory).unwrap_or(usize::MAX),
        time: Duration::from_millis(time),
    };
    let served = match arguments.next() {
        None => serve(&config, limits),
        Some(_) => query::serve(&config, limits),
    };
    match served {
        Ok(code) => code,
        Err(e) => {
            common::cli::output::print_stderr(&format!("verwalter-scheduler: {e}\n"));
            1
        }
    }
}

/// The worker's ends of the pipes to and from the daemon.
struct WorkerDaemonChannel {
    input: File,
    output: File,
    read_buffer: Vec<u8>,
}

/// Loads the metadata and the scheduler, then serves run requests until the daemon closes the pipe.
pub fn serve(config: &Path, limits: SchedulerResourceLimits) -> io::Result<i32> {
    let mut channel = WorkerDaemonChannel::inherited()?;
    let watch = take_inherited(INHERITED_FDS[2]).ok_or_else(missing_fds_error)?;
    confinement::limit_resources(limits);
    let allows_builtin = std::env::var_os(BUILTIN_SCHEDULER_ENV_VAR).is_some();
    let code = read_files(config, InotifyWatcher::from(watch), allows_builtin, &mut channel)?;
    confinement::install_seccomp_filter()?;
    let loaded = code.and_then(|code| match allows_builtin && !code.has_scheduler() {
        true => Ok(LoadedScheduler::Builtin(Default::default())),
        false => LoadedScheduler::load(code, limits),
    });
    let mut loaded_scheduler = match loaded {
        Ok(loaded_scheduler) => loaded_scheduler,
        Err(reason) => {
            channel.send(SchedulerWorkerMessageKind::Failed, &reason)?;
            return Ok(0);
        }
    };
    channel.send(SchedulerWorkerMessageKind::Loaded, "")?;
    while let Some(request) = channel.receive()? {
        if let LoadedScheduler::Builtin(_) = loaded_scheduler {
            respond(&mut loaded_scheduler, &request, &mut channel)?;
            continue;
        }
        match run_in_child(&mut loaded_scheduler, &request, &mut channel)? {
            ChildWaitStatus::Exited(0) => {}
            status => return Ok(status.exit_code().into()),
        }
    }
    Ok(0)
}

/// Reads the application metadata in `runtime/` and sends it to the daemon. Then returns the scheduler's
/// source files, or the reason why they cannot be read.
fn read_files(
    config: &Path,
    mut watch: InotifyWatcher,
    allows_builtin: bool,
    channel: &mut WorkerDaemonChannel,
) -> io::Result<Result<SchedulerSourceFiles, String>> {
    let runtime = config.join("runtime");
    let scheduler = config.join(code::SCHEDULER_DIR);
    let mut problems = Vec::new();
    // Add the inotify watches before reading the files, so that no change is missed.
    for dir in [config, &config.join("scheduler"), &runtime, &scheduler] {
        problems.extend(watch_tree(&mut watch, dir, dir == runtime || dir == scheduler).err());
    }
    let mut scan = read_metadata(config);
    problems.append(&mut scan.problems);
    for warning in scan.warnings.iter().take(MAX_PROBLEMS) {
        common::cli::output::print_stderr(&format!("verwalter-scheduler: {warning}\n"));
    }
    let more = problems.len().saturating_sub(MAX_PROBLEMS);
    problems.truncate(MAX_PROBLEMS);
    if more > 0 {
        problems.push(format!("and {more} more"));
    }
    channel.send(SchedulerWorkerMessageKind::Problems, &problems.join("\n"))?;
    channel.send(
        SchedulerWorkerMessageKind::Runtime,
        &Value::Object(scan.cache.tree).to_string(),
    )?;
    if !scan.unread.is_empty() {
        channel.send(
            SchedulerWorkerMessageKind::Unread,
            &json!(scan.unread).to_string(),
        )?;
    }
    Ok(match ConfinedRootDir::open(&scheduler) {
        Ok(root) => SchedulerSourceFiles::read(&root),
        Err(e) if allows_builtin && e.kind() == io::ErrorKind::NotFound => {
            Ok(SchedulerSourceFiles::default())
        }
        Err(e) => Err(format!(
            "{}: {e}; this directory must exist and contain the scheduler code (main.lua), or run `verwalter new` to \
             create an application",
            scheduler.display()
        )),
    })
}

/// Reads the application metadata in `runtime/`. For an unreadable file, the last cached value is used, even
/// after a restart.
fn read_metadata(config: &Path) -> LoadedRuntimeMetadata {
    let file = std::env::var_os(METADATA_CACHE_ENV_VAR).map(PathBuf::from);
    let loaded = file
        .as_deref()
        .map_or_else(|| Ok(RuntimeMetadataCache::default()), RuntimeMetadataCache::load);
    let (previous, cache_error) = match loaded {
        Ok(cache) => (cache, None),
        Err(e) => (RuntimeMetadataCache::default(), Some(e)),
    };
    let now = UnixTime::now();
    let mut scan = runtime::read(&runtime::open(config), &previous, now);
    scan.problems.extend(cache_error);
    if let Some(file) = file.filter(|_| scan.cache != previous) {
        scan.problems.extend(scan.cache.store(&file).err());
    }
    scan
}

/// Watches `dir`, and all its subdirectories if `recursive` is true. A missing directory is ignored, because
/// its parent is watched.
fn watch_tree(watch: &mut InotifyWatcher, dir: &Path, recursive: bool) -> Result<(), String> {
    let describe_error = |dir: &Path, e: io::Error| {
        format!(
            "cannot watch {} for changes: {e}; check the sysctl fs.inotify.max_user_watches",
            dir.display()
        )
    };
    match watch.add(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        result => result.map_err(|e| describe_error(dir, e))?,
    }
    let Some(root) = ConfinedRootDir::open(dir).ok().filter(|_| recursive) else {
        return Ok(());
    };
    // Repeat until no new directories appear, because directories may be created while watches are being
    // added.
    let mut watched_count = 0;
    loop {
        let dirs = files::list(&root).dirs;
        for subdir in dirs.iter().filter(|subdir| !subdir.as_os_str().is_empty()) {
            match watch.add(&dir.join(subdir)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                result => result.map_err(|e| describe_error(&dir.join(subdir), e))?,
            }
        }
        if dirs.len() <= watched_count {
            return Ok(());
        }
        watched_count = dirs.len();
    }
}

/// Runs the scheduler in a forked child and waits for it. The child sends the result to the daemon.
fn run_in_child(
    loaded_scheduler: &mut LoadedScheduler,
    request: &SchedulerWorkerMessage,
    channel: &mut WorkerDaemonChannel,
) -> io::Result<ChildWaitStatus> {
    match process::fork(NamespaceFlags::empty())? {
        ForkParentOrChild::Parent(child) => {
            let exited = process::wait(Some(child.pid), ChildWaitOptions::default())?;
            Ok(exited.map_or(ChildWaitStatus::Exited(1), |(_, status)| status))
        }
        ForkParentOrChild::Child => {
            let _ = process::set_parent_death_signal(libc::SIGKILL);
            let sent = respond(loaded_scheduler, request, channel);
            process::exit_now(if sent.is_ok() { 0 } else { 1 })
        }
    }
}

/// Runs the scheduler, and sends the result to the daemon.
fn respond(
    loaded_scheduler: &mut LoadedScheduler,
    request: &SchedulerWorkerMessage,
    channel: &mut WorkerDaemonChannel,
) -> io::Result<()> {
    let mut outcome = loaded_scheduler.run(&request.text);
    if let Ok(schedule) = &mut outcome.schedule {
        unread::preserve_affected_roles(schedule, &request.text);
    }
    match request.kind {
        SchedulerWorkerMessageKind::Preview => match preview::build_preview(&request.text, outcome) {
            Ok(text) => channel.send(SchedulerWorkerMessageKind::Result, &text),
            Err(reason) => channel.send(SchedulerWorkerMessageKind::Failed, &reason),
        },
        _ => {
            let report = SchedulerRunReport::from(outcome);
            let text = match loaded_scheduler {
                LoadedScheduler::Builtin(scheduler) => scheduler.encode(report),
                _ => canonical::to_json(&report),
            };
            channel.send(SchedulerWorkerMessageKind::Result, &text)
        }
    }
}

fn missing_fds_error() -> io::Error {
    io::Error::other(
        "the file descriptors from the verwalter daemon are missing; this internal process cannot be \
         started by hand",
    )
}

impl WorkerDaemonChannel {
    /// Opens the pipes inherited from the daemon, and arranges for this process to be killed when the daemon
    /// exits.
    fn inherited() -> io::Result<WorkerDaemonChannel> {
        process::set_parent_death_signal(libc::SIGKILL)?;
        let [input, output, _] = INHERITED_FDS;
        Ok(WorkerDaemonChannel {
            input: take_inherited(input).ok_or_else(missing_fds_error)?.into(),
            output: take_inherited(output).ok_or_else(missing_fds_error)?.into(),
            read_buffer: Vec::new(),
        })
    }

    fn send(&mut self, kind: SchedulerWorkerMessageKind, text: &str) -> io::Result<()> {
        self.output
            .write_all(&SchedulerWorkerMessage::encode(kind, text)?)
    }

    /// Waits for the next request. Returns `None` if the daemon has closed the pipe.
    fn receive(&mut self) -> io::Result<Option<SchedulerWorkerMessage>> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            if let Some(frame) = SchedulerWorkerMessage::decode_next(&mut self.read_buffer)? {
                return Ok(Some(frame));
            }
            match self.input.read(&mut buffer) {
                Ok(0) => return Ok(None),
                Ok(n) => self.read_buffer.extend(buffer.iter().take(n)),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }
}

#[cfg(test)]
mod tests;
