//! The Lua interpreter for schedulers, which loads `main.lua` and calls its `scheduler` function.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{
    ChunkMode, Error, Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value as LuaValue, VmState,
};
use serde_json::{Map, Value};

use super::code::{self, Code};
use super::convert::Marks;
use super::outcome::{answers_of, schedule_of, Answers, Limits, Log, Outcome};
use super::unhandled::SourceWords;
use crate::sys::monotonic::processor_millis;
use crate::verwalter::schedule::canonical;

/// The number of Lua instructions between two checks of the time limit. They take a few milliseconds.
const INSTRUCTIONS: u32 = 1_000_000;
/// The maximum number of stack frames that are searched for a line of the operator's code.
const MOST_LEVELS: usize = 200;

/// A Lua scheduler that is loaded and ready to run.
pub struct Environment {
    lua: Lua,
    scheduler: Function,
    marks: Marks,
    log: Rc<RefCell<Log>>,
    end: Rc<Cell<u64>>,
    limits: Limits,
    source_words: SourceWords,
}

impl Environment {
    /// Loads the scheduler by executing `main.lua`.
    ///
    /// Fails if the file is missing, raises an error, times out, or does not return a table with a
    /// `scheduler` function. If execution fails, the error includes the printed output.
    pub fn load(code: Code, limits: Limits) -> Result<Environment, String> {
        if code.find("main").is_err() {
            return Err(
                "scheduler/v1/main.lua does not exist; create it and return a table with a function `scheduler`".into(),
            );
        }
        let source_words = SourceWords::of(&code);
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::UTF8 | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new()).map_err(|e| explain(&e, limits))?;
        let log = Rc::new(RefCell::new(Log::default()));
        let end = Rc::new(Cell::new(end_of(limits)));
        let load = || {
            lua.set_memory_limit(limits.memory)?;
            watch_time(&lua, &end, limits)?;
            let marks = Marks::new(&lua)?;
            let host = host(&lua, code, &marks, &log)?;
            let prelude = lua.load(include_str!("prelude.lua")).set_name("=environment");
            prelude.set_mode(ChunkMode::Text).call::<()>(host)?;
            let require: Function = lua.globals().get("require")?;
            Ok((require.call::<LuaValue>("main")?, marks))
        };
        let loaded = load().map_err(|e| explain(&e, limits) + &printed(&log));
        let (exported, marks) = loaded?;
        let found = match &exported {
            LuaValue::Table(table) => table.get("scheduler").map_err(|e| explain(&e, limits))?,
            other => other.clone(),
        };
        let found = match found {
            LuaValue::Function(scheduler) if exported.is_table() => {
                return Ok(Environment {
                    lua,
                    scheduler,
                    marks,
                    log,
                    end,
                    limits,
                    source_words,
                })
            }
            // `require` returns true for a file that returns nothing.
            LuaValue::Boolean(true) => "nothing",
            other => other.type_name(),
        };
        Err(format!(
            "scheduler/v1/main.lua must return a table with a function `scheduler`, found {found}"
        ))
    }

    /// Runs the scheduler with the JSON input `state`.
    pub fn run(&self, state: &str) -> Outcome {
        self.end.set(end_of(self.limits));
        let (schedule, answers) = match self.call(state) {
            Ok((schedule, answers)) => (Ok(schedule), answers),
            Err(why) => (Err(why), Answers::new()),
        };
        Outcome {
            schedule,
            answers,
            log: self.log.borrow_mut().take(),
        }
    }

    fn call(&self, state: &str) -> Result<(Map<String, Value>, Answers), String> {
        let state: Value = serde_json::from_str(state).map_err(|e| {
            format!(
                "the scheduler input is not valid JSON: {e}; if it comes from a file, save it again \
                 from /v1/scheduler_input on the leader"
            )
        })?;
        let explain = |e: Error| explain(&e, self.limits);
        let table = self.state(&state).map_err(explain)?;
        let (schedule, text, said): (LuaValue, LuaValue, LuaValue) =
            self.scheduler.call(table).map_err(explain)?;
        if let LuaValue::String(text) = text {
            self.log.borrow_mut().line(&text.to_string_lossy());
        }
        let schedule = self.schedule(&schedule)?;
        let mut answers = answers_of(self.marks.to_json(&said)?)?;
        self.source_words
            .reject_unhandled(&state, &schedule, &mut answers);
        Ok((schedule, answers))
    }

    /// Converts the scheduler input to a Lua table. Action IDs become integer keys.
    fn state(&self, state: &Value) -> mlua::Result<LuaValue> {
        let table = self.marks.to_lua(&self.lua, state)?;
        let actions = state.get("actions").and_then(Value::as_object);
        if let (Some(state), Some(actions)) = (table.as_table(), actions) {
            let by_number = self.lua.create_table()?;
            for (id, action) in actions {
                let action = self.marks.to_lua(&self.lua, action)?;
                match id.parse::<i64>() {
                    Ok(id) => by_number.raw_set(id, action)?,
                    Err(_) => by_number.raw_set(id.as_str(), action)?,
                }
            }
            state.raw_set("actions", by_number)?;
        }
        Ok(table)
    }

    /// Converts the scheduler's return value, either a JSON string or a table, to a schedule.
    fn schedule(&self, returned: &LuaValue) -> Result<Map<String, Value>, String> {
        let value = match returned {
            LuaValue::String(text) => serde_json::from_slice(&text.as_bytes())
                .map_err(|e| format!("the scheduler returned a string that is not valid JSON: {e}; make `scheduler` \
                     in main.lua return the schedule as a table or a JSON object"))?,
            LuaValue::Table(_) => self.marks.to_json(returned)?,
            other => {
                return Err(format!(
                    "the scheduler returned {}, expected a table or a string that contains a JSON object; \
                     end the function `scheduler` in main.lua with `return plan:schedule()` or another schedule",
                    other.type_name()
                ))
            }
        };
        match value {
            // An empty Lua table converts to an array, but means an empty schedule.
            Value::Array(items) if items.is_empty() && returned.is_table() => Ok(Map::new()),
            value => schedule_of(value),
        }
    }
}

/// Returns the CPU time in milliseconds at which a run that starts now exceeds its limit.
fn end_of(limits: Limits) -> u64 {
    processor_millis() + limits.time.as_millis() as u64
}

/// Installs a hook that raises an error with the current source line when the CPU time limit is exceeded. A
/// script that catches the error is interrupted repeatedly until its process is killed.
fn watch_time(lua: &Lua, end: &Rc<Cell<u64>>, limits: Limits) -> mlua::Result<()> {
    let end = end.clone();
    let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS);
    lua.set_hook(triggers, move |lua, _| {
        if processor_millis() < end.get() {
            return Ok(VmState::Continue);
        }
        let seconds = limits.time.as_secs_f64();
        let place = place(lua).map_or(String::new(), |place| format!("{place}: "));
        Err(Error::runtime(format!(
            "{place}timed out here after {seconds} s; check for an infinite loop or too much data"
        )))
    })
}

/// Returns the file and line of the operator's code that is executing, even while that code is calling
/// `pairs`, `table.sort` or the toolbox.
fn place(lua: &Lua) -> Option<String> {
    let line = |level| {
        lua.inspect_stack(level, |debug| {
            let file = debug.source().source?.trim_start_matches('@').to_string();
            Some((file, debug.current_line()?))
        })
    };
    let mut lines = (0..MOST_LEVELS).map_while(line).flatten();
    let (file, line) = lines.find(|(file, _)| file.starts_with(code::NAME))?;
    Some(format!("{file}:{line}"))
}

/// Creates the table of host functions that the Lua prelude needs.
fn host(lua: &Lua, code: Code, marks: &Marks, log: &Rc<RefCell<Log>>) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let log = log.clone();
    let print = lua.create_function(move |_, line: mlua::String| {
        log.borrow_mut().line(&line.to_string_lossy());
        Ok(())
    })?;
    host.set("log", print)?;
    let source = lua.create_function(move |lua, name: mlua::String| {
        Ok(match code.find(&name.to_string_lossy()) {
            Ok(found) => (Some(lua.create_string(found.text)?), found.file, found.shipped),
            Err(why) => (None, why, false),
        })
    })?;
    host.set("source", source)?;
    let place = lua.create_function(|_, function: Function| {
        let info = function.info();
        Ok(format!(
            "{}:{}",
            info.short_src.unwrap_or_default(),
            info.line_defined.unwrap_or_default()
        ))
    })?;
    host.set("place", place)?;
    let traceback = lua.create_function(
        |lua, (message, level): (LuaValue, Option<usize>)| match &message {
            LuaValue::Nil => lua.traceback(None, level.unwrap_or(1)).map(LuaValue::String),
            LuaValue::String(text) => {
                let text = text.to_string_lossy();
                lua.traceback(Some(&text), level.unwrap_or(1))
                    .map(LuaValue::String)
            }
            _ => Ok(message),
        },
    )?;
    host.set("traceback", traceback)?;
    host.set("object", marks.object.clone())?;
    json(lua, marks, &host)?;
    Ok(host)
}

/// Converts a result to the Lua convention of returning either a value, or nil and an error message.
fn or_problem<T>(result: Result<T, String>) -> (Option<T>, Option<String>) {
    match result {
        Ok(value) => (Some(value), None),
        Err(problem) => (None, Some(problem)),
    }
}

/// Adds `encode(value, pretty)` and `decode(text)` to `host`. Both return the result, or nil and an error
/// message.
fn json(lua: &Lua, marks: &Marks, host: &Table) -> mlua::Result<()> {
    let encoding = marks.clone();
    let encode = lua.create_function(move |_, (value, pretty): (LuaValue, bool)| {
        let text = encoding.to_json(&value).and_then(|value| match pretty {
            true => serde_json::to_string_pretty(&value).map_err(|e| e.to_string()),
            false => Ok(canonical::text(&value)),
        });
        Ok(or_problem(text))
    })?;
    host.set("encode", encode)?;
    let decoding = marks.clone();
    let decode = lua.create_function(move |lua, text: mlua::String| {
        match serde_json::from_slice::<Value>(&text.as_bytes()) {
            Ok(value) => Ok((decoding.to_lua(lua, &value)?, None)),
            Err(e) => Ok((LuaValue::Nil, Some(e.to_string()))),
        }
    })?;
    host.set("decode", decode)
}

/// Takes the scheduler's output and formats it as a suffix for an error message.
fn printed(log: &Rc<RefCell<Log>>) -> String {
    match log.borrow_mut().take() {
        text if text.is_empty() => text,
        text => format!("\noutput before the error:\n{text}"),
    }
}

/// Removes the frames of C functions and of the prelude from the traceback in an error message.
fn relevant(text: &str) -> String {
    let Some((message, trace)) = text.split_once("\nstack traceback:\n") else {
        return text.to_string();
    };
    let is_ours = |line: &&str| !line.starts_with("\t[C]:") && !line.starts_with("\tenvironment:");
    let trace: Vec<&str> = trace.lines().filter(is_ours).collect();
    let message = at_caller(message, &trace).unwrap_or_else(|| message.into());
    match trace.is_empty() {
        true => message,
        false => format!("{message}\nstack traceback:\n{}", trace.join("\n")),
    }
}

/// Attributes an error raised in the prelude to the calling line. Also replaces internal names such as
/// `rawformat` with their standard Lua names.
fn at_caller(message: &str, trace: &[&str]) -> Option<String> {
    let (_, what) = message.strip_prefix("environment:")?.split_once(": ")?;
    let what = what.replacen(" to 'raw", " to '", 1);
    let place = trace.iter().find_map(|line| line.trim().split_once(": in "));
    Some(place.map_or(what.clone(), |(place, _)| format!("{place}: {what}")))
}

/// Formats a Lua error as a message with its source location, followed by the traceback.
fn explain(error: &Error, limits: Limits) -> String {
    match error {
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => relevant(text),
        Error::MemoryError(_) => {
            let limit = limits.memory >> 20;
            format!("the scheduler exceeded its memory limit of {limit} MiB")
        }
        Error::CallbackError { traceback, cause } => format!("{}\n{traceback}", explain(cause, limits)),
        other => other.to_string(),
    }
}
