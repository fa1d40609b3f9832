//! The scheduler worker process. The daemon starts it by running its own executable under the name
//! `WORKER_PROCESS_NAME`.
//!
//! The worker reads the runtime metadata, loads `main.lua` or `scheduler.wasm`, and then waits for inputs.
//! Each run happens in a forked child, so runs cannot affect each other and their memory is freed
//! immediately. Before any operator code runs, a seccomp filter blocks all system calls except those needed
//! for memory, forking and the two pipes.

mod code;
mod confine;
mod convert;
mod lua;
mod outcome;
mod preview;
pub mod query;
pub mod unhandled;
pub mod unread;
#[cfg(feature = "wasm")]
pub mod wasm;

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use serde_json::{json, Map, Value};

use self::code::Code;
use self::outcome::Outcome;
#[cfg(feature = "wasm")]
use self::wasm::Module;
use super::frame::{Frame, Kind};
use crate::sys::calendar;
use crate::sys::descriptors::inherited;
use crate::sys::inotify::Watch;
use crate::sys::path::Root;
use crate::sys::process::{self, Fork, Namespaces, Status, WaitOptions};
use crate::verwalter::runtime::known::Known;
use crate::verwalter::runtime::{self, files, Runtime};
use crate::verwalter::schedule::canonical;

pub use self::outcome::Limits;

/// The `argv[0]` that makes the executable run as the scheduler worker.
pub const NAME: &str = "verwalter-scheduler";
/// The file descriptors that the worker inherits: its input pipe, its output pipe and the daemon's inotify
/// descriptor.
pub const DESCRIPTORS: [i32; 3] = [3, 4, 5];

/// The environment variable that holds the path of the runtime metadata cache.
pub const KNOWN: &str = "VERWALTER_KNOWN";

/// The maximum number of unreadable files that are reported individually.
const MAX_PROBLEMS: usize = 100;

/// The result of a scheduler run, as sent from the worker to the daemon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The new schedule, or `None` if the run failed.
    pub schedule: Option<Map<String, Value>>,
    /// The error message, if the run failed.
    pub error: Option<String>,
    /// The scheduler's responses to actions, by action ID.
    pub answers: Map<String, Value>,
    /// The output that the scheduler printed.
    pub log: String,
}

impl From<Outcome> for Report {
    fn from(outcome: Outcome) -> Report {
        let (schedule, error) = match outcome.schedule {
            Ok(schedule) => (Some(schedule), None),
            Err(error) => (None, Some(error)),
        };
        Report {
            schedule,
            error,
            answers: outcome.answers.into_iter().collect(),
            log: outcome.log,
        }
    }
}

/// A scheduler that is loaded and ready to run: `scheduler.wasm` if it exists, otherwise `main.lua`.
pub enum Environment {
    /// A scheduler loaded from `main.lua`.
    Lua(lua::Environment),
    /// A scheduler loaded from `scheduler.wasm`.
    #[cfg(feature = "wasm")]
    Wasm(Box<Module>),
}

impl Environment {
    /// Loads the scheduler from `code`. Fails if the code is invalid.
    pub fn load(code: Code, limits: Limits) -> Result<Environment, String> {
        match code.module() {
            Some(module) => wasm(module, limits).map_err(|why| format!("scheduler/v1/scheduler.wasm: {why}")),
            None => lua::Environment::load(code, limits).map(Environment::Lua),
        }
    }

    /// Runs the scheduler with the JSON input `state`.
    pub fn run(&mut self, state: &str) -> Outcome {
        match self {
            Environment::Lua(environment) => environment.run(state),
            #[cfg(feature = "wasm")]
            Environment::Wasm(module) => module.run(state),
        }
    }
}

#[cfg(feature = "wasm")]
fn wasm(module: &[u8], limits: Limits) -> Result<Environment, String> {
    let module = Module::load(module, limits)?;
    module.check("scheduler")?;
    Ok(Environment::Wasm(Box::new(module)))
}

/// The error message for a WebAssembly module in a build without the `wasm` feature.
#[cfg(not(feature = "wasm"))]
pub const MISSING: &str =
    "this verwalter was built without WebAssembly support; rebuild it with `make WASM=yes`, or remove the file";

#[cfg(not(feature = "wasm"))]
fn wasm(_: &[u8], _: Limits) -> Result<Environment, String> {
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
        crate::cli::output::complain(
            "verwalter-scheduler: this internal process must be started by the verwalter daemon\n",
        );
        return 2;
    };
    let limits = Limits {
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
            crate::cli::output::complain(&format!("verwalter-scheduler: {e}\n"));
            1
        }
    }
}

/// The worker's ends of the pipes to and from the daemon.
struct Link {
    input: File,
    output: File,
    read: Vec<u8>,
}

/// Loads the metadata and the scheduler, then serves run requests until the daemon closes the pipe.
pub fn serve(config: &Path, limits: Limits) -> io::Result<i32> {
    let mut link = Link::inherited()?;
    let watch = inherited(DESCRIPTORS[2]).ok_or_else(missing)?;
    confine::limit_resources(limits);
    let code = read_files(config, Watch::from(watch), &mut link)?;
    confine::refuse_system_calls()?;
    let mut environment = match code.and_then(|code| Environment::load(code, limits)) {
        Ok(environment) => environment,
        Err(why) => {
            link.send(Kind::Refused, &why)?;
            return Ok(0);
        }
    };
    link.send(Kind::Loaded, "")?;
    while let Some(asked) = link.receive()? {
        match run(&mut environment, &asked, &mut link)? {
            Status::Exited(0) => {}
            status => return Ok(status.exit_code().into()),
        }
    }
    Ok(0)
}

/// Reads the runtime metadata and sends it to the daemon. Returns the scheduler's files, or the reason why
/// they cannot be read.
fn read_files(config: &Path, mut watch: Watch, link: &mut Link) -> io::Result<Result<Code, String>> {
    let runtime = config.join("runtime");
    let scheduler = config.join(code::NAME);
    let mut problems = Vec::new();
    // Add the watches before reading, so that no change is missed.
    for dir in [config, &config.join("scheduler"), &runtime, &scheduler] {
        problems.extend(watch_tree(&mut watch, dir, dir == runtime || dir == scheduler).err());
    }
    let mut found = read_metadata(config);
    problems.append(&mut found.problems);
    for remark in found.remarks.iter().take(MAX_PROBLEMS) {
        crate::cli::output::complain(&format!("verwalter-scheduler: {remark}\n"));
    }
    let more = problems.len().saturating_sub(MAX_PROBLEMS);
    problems.truncate(MAX_PROBLEMS);
    if more > 0 {
        problems.push(format!("and {more} more"));
    }
    link.send(Kind::Problems, &problems.join("\n"))?;
    link.send(Kind::Runtime, &Value::Object(found.known.tree).to_string())?;
    if !found.unread.is_empty() {
        link.send(Kind::Unread, &json!(found.unread).to_string())?;
    }
    let root = Root::open(&scheduler).map_err(|e| {
        format!(
            "{}: {e} (the scheduler must be main.lua in this directory)",
            scheduler.display()
        )
    });
    Ok(root.and_then(|root| Code::read(&root)))
}

/// Reads the runtime metadata. Unreadable files keep their cached values, even across restarts.
fn read_metadata(config: &Path) -> Runtime {
    let file = std::env::var_os(KNOWN).map(PathBuf::from);
    let before = file.as_deref().map_or_else(|| Ok(Known::default()), Known::load);
    let (before, forgotten) = match before {
        Ok(before) => (before, None),
        Err(e) => (Known::default(), Some(e)),
    };
    let now = u64::try_from(calendar::now()).unwrap_or_default() * 1000;
    let mut found = runtime::read(&runtime::open(config), &before, now);
    found.problems.extend(forgotten);
    if let Some(file) = file.filter(|_| found.known != before) {
        found.problems.extend(found.known.store(&file).err());
    }
    found
}

/// Watches `dir`, and all its subdirectories if `recursive` is true. A missing directory is ignored, because
/// its parent is watched.
fn watch_tree(watch: &mut Watch, dir: &Path, deep: bool) -> Result<(), String> {
    let explain = |dir: &Path, e: io::Error| {
        format!(
            "cannot watch {} for changes: {e}; check the sysctl fs.inotify.max_user_watches",
            dir.display()
        )
    };
    match watch.add(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        done => done.map_err(|e| explain(dir, e))?,
    }
    let Some(root) = Root::open(dir).ok().filter(|_| deep) else {
        return Ok(());
    };
    // Repeat until no new directories appear, because directories may be created while watches are being
    // added.
    let mut known = 0;
    loop {
        let dirs = files::list(&root).dirs;
        for below in dirs.iter().filter(|below| !below.as_os_str().is_empty()) {
            match watch.add(&dir.join(below)) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                done => done.map_err(|e| explain(&dir.join(below), e))?,
            }
        }
        if dirs.len() <= known {
            return Ok(());
        }
        known = dirs.len();
    }
}

/// Runs the scheduler in a forked child and waits for it. The child sends the result to the daemon.
fn run(environment: &mut Environment, asked: &Frame, link: &mut Link) -> io::Result<Status> {
    match process::fork(Namespaces::empty())? {
        Fork::Parent(child) => {
            let ended = process::wait(Some(child.pid), WaitOptions::default())?;
            Ok(ended.map_or(Status::Exited(1), |(_, status)| status))
        }
        Fork::Child => {
            let _ = process::set_parent_death_signal(libc::SIGKILL);
            let mut outcome = environment.run(&asked.text);
            if let Ok(schedule) = &mut outcome.schedule {
                unread::keep(schedule, &asked.text);
            }
            let sent = match asked.kind {
                Kind::Preview => match preview::of(&asked.text, outcome) {
                    Ok(text) => link.send(Kind::Result, &text),
                    Err(why) => link.send(Kind::Refused, &why),
                },
                _ => link.send(Kind::Result, &canonical::text(&Report::from(outcome))),
            };
            process::exit_now(if sent.is_ok() { 0 } else { 1 })
        }
    }
}

fn missing() -> io::Error {
    io::Error::other(
        "the file descriptors from the verwalter daemon are missing; this internal process cannot be \
         started by hand",
    )
}

impl Link {
    /// Opens the pipes inherited from the daemon, and arranges for this process to be killed when the daemon
    /// exits.
    fn inherited() -> io::Result<Link> {
        process::set_parent_death_signal(libc::SIGKILL)?;
        let [input, output, _] = DESCRIPTORS;
        Ok(Link {
            input: inherited(input).ok_or_else(missing)?.into(),
            output: inherited(output).ok_or_else(missing)?.into(),
            read: Vec::new(),
        })
    }

    fn send(&mut self, kind: Kind, text: &str) -> io::Result<()> {
        self.output.write_all(&Frame::encode(kind, text)?)
    }

    /// Waits for the next request. Returns `None` if the daemon has closed the pipe.
    fn receive(&mut self) -> io::Result<Option<Frame>> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            if let Some(frame) = Frame::take(&mut self.read)? {
                return Ok(Some(frame));
            }
            match self.input.read(&mut buffer) {
                Ok(0) => return Ok(None),
                Ok(n) => self.read.extend(buffer.iter().take(n)),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
    }
}

#[cfg(test)]
mod tests;
