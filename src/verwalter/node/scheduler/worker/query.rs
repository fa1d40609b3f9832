//! Runs the operator's optional `query.wasm` module. The module customizes how a node's roles (applications)
//! are derived from a schedule. It also responds to queries from the operator's own web pages.
//!
//! Each query runs in its own process, under the same limits as the scheduler.

use std::io;
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use serde_json::Value;
use sys::path::ConfinedRootDir;

use super::code::{MAX_CODE_BYTES, SCHEDULER_DIR, read_file};
use super::outcome::SchedulerResourceLimits;
use super::{WorkerDaemonChannel, confinement};
use crate::scheduler::frame::SchedulerWorkerMessageKind;

/// The file name of the query module in the scheduler's directory.
pub const QUERY_MODULE_FILE: &str = "query.wasm";

/// A request to call a function of `query.wasm`. The module's `init` function is called first.
#[derive(Debug, Serialize, Deserialize)]
pub struct WasmQueryRequest {
    /// The input for the module's `init` function: the name of this node, and the schedule with its
    /// timestamp, hash and originating leader.
    pub init: Value,
    /// The function to call, either `render_roles` or `query`.
    pub function: String,
    /// The input for `function`.
    pub input: Value,
}

/// Handles one query and returns the exit code of the worker.
pub fn serve(config: &Path, limits: SchedulerResourceLimits) -> io::Result<i32> {
    let mut channel = WorkerDaemonChannel::inherited()?;
    confinement::limit_resources(limits);
    let root = ConfinedRootDir::open(config.join(SCHEDULER_DIR)).map_err(|e| e.to_string());
    let module = root.and_then(|root| read_file(&root, QUERY_MODULE_FILE.as_ref(), MAX_CODE_BYTES));
    confinement::install_seccomp_filter()?;
    let Some(request) = channel.receive()? else {
        return Ok(0);
    };
    match module.and_then(|module| execute_query(&module, &request.text, limits)) {
        Ok(value) => channel.send(SchedulerWorkerMessageKind::Result, &value.to_string())?,
        Err(reason) => channel.send(
            SchedulerWorkerMessageKind::Failed,
            &format!("{SCHEDULER_DIR}/{QUERY_MODULE_FILE}: {reason}"),
        )?,
    }
    Ok(0)
}

#[cfg(feature = "wasm")]
fn execute_query(module: &[u8], request: &str, limits: SchedulerResourceLimits) -> Result<Value, String> {
    let request: WasmQueryRequest = serde_json::from_str(request).map_err(|e| e.to_string())?;
    let mut module = super::wasm::LoadedWasmModule::load(module, limits)?;
    unwrap_module_result(module.call("init", &request.init.to_string())?)?;
    unwrap_module_result(module.call(&request.function, &request.input.to_string())?)
}

#[cfg(not(feature = "wasm"))]
fn execute_query(_: &[u8], _: &str, _: SchedulerResourceLimits) -> Result<Value, String> {
    Err(super::MISSING.into())
}

/// Converts a module's `{"Ok": …}` or `{"Err": …}` return value to a `Result`.
#[cfg(feature = "wasm")]
fn unwrap_module_result(mut value: Value) -> Result<Value, String> {
    match (value.get_mut("Ok").map(Value::take), value.get("Err")) {
        (Some(value), _) => Ok(value),
        (None, Some(error)) => Err(match error["message"].as_str() {
            Some(message) => format!("{}: {message}", error["kind"].as_str().unwrap_or("error")),
            None => error.to_string(),
        }),
        (None, None) => {
            Err("expected {\"Ok\": …} or {\"Err\": …} as the result of query.wasm; fix the module".into())
        }
    }
}
