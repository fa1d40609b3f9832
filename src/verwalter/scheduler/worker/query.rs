//! Runs `query.wasm`, with which operators customize how a node's roles are derived from a schedule, and
//! answer queries from their own web pages.
//!
//! Each query runs in its own process, under the same limits as the scheduler.

use std::io;
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use serde_json::Value;

use super::code::{read_file, MAX_SIZE, NAME};
use super::outcome::Limits;
use super::{confine, Link};
use crate::sys::path::Root;
use crate::verwalter::scheduler::frame::Kind;

/// The file name of the query module in the scheduler's directory.
pub const FILE: &str = "query.wasm";

/// A request to call a function of `query.wasm`. The module's `init` function is called first.
#[derive(Debug, Serialize, Deserialize)]
pub struct Question {
    /// The input for `init`: the schedule with its envelope, and the name of this node.
    pub init: Value,
    /// The function to call, either `render_roles` or `query`.
    pub function: String,
    /// The input for `function`.
    pub input: Value,
}

/// Handles one query and returns the exit code of the worker.
pub fn serve(config: &Path, limits: Limits) -> io::Result<i32> {
    let mut link = Link::inherited()?;
    confine::limit_resources(limits);
    let root = Root::open(config.join(NAME)).map_err(|e| e.to_string());
    let module = root.and_then(|root| read_file(&root, FILE.as_ref(), MAX_SIZE));
    confine::refuse_system_calls()?;
    let Some(question) = link.receive()? else {
        return Ok(0);
    };
    match module.and_then(|module| answer(&module, &question.text, limits)) {
        Ok(value) => link.send(Kind::Result, &value.to_string())?,
        Err(why) => link.send(Kind::Refused, &format!("{NAME}/{FILE}: {why}"))?,
    }
    Ok(0)
}

#[cfg(feature = "wasm")]
fn answer(module: &[u8], question: &str, limits: Limits) -> Result<Value, String> {
    let question: Question = serde_json::from_str(question).map_err(|e| e.to_string())?;
    let mut module = super::wasm::Module::load(module, limits)?;
    result(module.call("init", &question.init.to_string())?)?;
    result(module.call(&question.function, &question.input.to_string())?)
}

#[cfg(not(feature = "wasm"))]
fn answer(_: &[u8], _: &str, _: Limits) -> Result<Value, String> {
    Err(super::MISSING.into())
}

/// Converts a module's `{"Ok": …}` or `{"Err": …}` return value to a `Result`.
#[cfg(feature = "wasm")]
fn result(mut value: Value) -> Result<Value, String> {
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
