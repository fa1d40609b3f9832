//! The Lua interpreter for schedulers, which loads `main.lua` and calls its `scheduler` function.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value as LuaValue, VmState};
use serde_json::{Map, Value};
use sys::monotonic::thread_cpu_millis;
use verwalter_decisions::applications::MISSING_SCHEDULER_ERROR;
use verwalter_model::schedule::canonical;

use super::code::{self, SchedulerSourceFiles};
use super::lua_json::JsonObjectMetatables;
use super::lua_placer;
use super::outcome::{
    OperatorActionResponses, SchedulerLogTailBuffer, SchedulerResourceLimits, SchedulerResultAndOutput,
    parse_input, validate_responses, validate_schedule,
};
use super::unhandled_actions::LuaSourceWords;

/// The number of Lua instructions between two checks of the time limit. This many instructions take a few
/// milliseconds.
const INSTRUCTIONS_PER_TIME_CHECK: u32 = 1_000_000;
/// The maximum number of Lua stack frames that are searched to find the current line in the operator's
/// scheduler code.
const MAX_STACK_FRAMES: usize = 200;

/// A Lua scheduler that is loaded and ready to run.
pub struct LuaScheduler {
    lua: Lua,
    scheduler: Function,
    metatables: JsonObjectMetatables,
    log: Rc<RefCell<SchedulerLogTailBuffer>>,
    cpu_deadline: Rc<Cell<Duration>>,
    limits: SchedulerResourceLimits,
    source_words: LuaSourceWords,
}

impl LuaScheduler {
    /// Loads the scheduler by executing `main.lua`.
    ///
    /// Fails if the file is missing, raises an error, times out, or does not return a table with a
    /// `scheduler` function. If execution fails, the error includes the printed output.
    pub fn load(code: SchedulerSourceFiles, limits: SchedulerResourceLimits) -> Result<LuaScheduler, String> {
        if code.find("main").is_err() {
            return Err(MISSING_SCHEDULER_ERROR.into());
        }
        let source_words = LuaSourceWords::from_code(&code);
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::UTF8 | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new()).map_err(|e| describe_lua_error(&e, limits))?;
        let log = Rc::new(RefCell::new(SchedulerLogTailBuffer::default()));
        let cpu_deadline = Rc::new(Cell::new(cpu_deadline_from_now(limits)));
        let load = || {
            lua.set_memory_limit(limits.memory)?;
            install_timeout_hook(&lua, &cpu_deadline, limits)?;
            let metatables = JsonObjectMetatables::new(&lua)?;
            let host = create_host_table(&lua, code, &metatables, &log)?;
            let prelude = lua.load(include_str!("prelude.lua")).set_name("=environment");
            prelude.set_mode(ChunkMode::Text).call::<()>(host)?;
            let require: Function = lua.globals().get("require")?;
            Ok((require.call::<LuaValue>("main")?, metatables))
        };
        let loaded = load().map_err(|e| describe_lua_error(&e, limits) + &format_captured_output(&log));
        let (exported, metatables) = loaded?;
        let entry_point = match &exported {
            LuaValue::Table(table) => table
                .get("scheduler")
                .map_err(|e| describe_lua_error(&e, limits))?,
            other => other.clone(),
        };
        let entry_point = match entry_point {
            LuaValue::Function(scheduler) if exported.is_table() => {
                return Ok(LuaScheduler {
                    lua,
                    scheduler,
                    metatables,
                    log,
                    cpu_deadline,
                    limits,
                    source_words,
                });
            }
            // `require` returns true for a file that returns nothing.
            LuaValue::Boolean(true) => "nothing",
            other => other.type_name(),
        };
        Err(format!(
            "scheduler/v1/main.lua must return a table with a function `scheduler`, found {entry_point}"
        ))
    }

    /// Runs the scheduler with the JSON input `state`.
    pub fn run(&self, state: &str) -> SchedulerResultAndOutput {
        self.cpu_deadline.set(cpu_deadline_from_now(self.limits));
        let (schedule, responses) = match self.call(state) {
            Ok((schedule, responses)) => (Ok(schedule), responses),
            Err(reason) => (Err(reason), OperatorActionResponses::new()),
        };
        SchedulerResultAndOutput {
            schedule,
            responses,
            log: self.log.borrow_mut().take(),
        }
    }

    fn call(&self, state: &str) -> Result<(Map<String, Value>, OperatorActionResponses), String> {
        let state = parse_input(state)?;
        let describe = |e: Error| describe_lua_error(&e, self.limits);
        let table = self.input_to_lua(&state).map_err(describe)?;
        let (schedule, text, raw_responses): (LuaValue, LuaValue, LuaValue) =
            self.scheduler.call(table).map_err(describe)?;
        if let LuaValue::String(text) = text {
            self.log.borrow_mut().push_line(&text.to_string_lossy());
        }
        let schedule = self.parse_schedule(&schedule)?;
        let mut responses = validate_responses(self.metatables.to_json(&raw_responses)?)?;
        self.source_words
            .reject_unhandled(&state, &schedule, &mut responses);
        Ok((schedule, responses))
    }

    /// Converts the scheduler input to a Lua table. Action IDs become integer keys.
    fn input_to_lua(&self, input_to_lua: &Value) -> mlua::Result<LuaValue> {
        let table = self.metatables.to_lua(&self.lua, input_to_lua)?;
        let actions = input_to_lua.get("actions").and_then(Value::as_object);
        if let (Some(state), Some(actions)) = (table.as_table(), actions) {
            let actions_by_id = self.lua.create_table()?;
            for (id, action) in actions {
                let action = self.metatables.to_lua(&self.lua, action)?;
                match id.parse::<i64>() {
                    Ok(id) => actions_by_id.raw_set(id, action)?,
                    Err(_) => actions_by_id.raw_set(id.as_str(), action)?,
                }
            }
            state.raw_set("actions", actions_by_id)?;
        }
        Ok(table)
    }

    /// Converts the scheduler's return value, either a JSON string or a table, to a schedule.
    fn parse_schedule(&self, returned: &LuaValue) -> Result<Map<String, Value>, String> {
        let value = match returned {
            LuaValue::String(text) => serde_json::from_slice(&text.as_bytes()).map_err(|e| {
                format!(
                    "the scheduler returned a string that is not valid JSON: {e}; make `scheduler` \
                     in main.lua return the schedule as a table or a JSON object"
                )
            })?,
            LuaValue::Table(_) => self.metatables.to_json(returned)?,
            other => {
                return Err(format!(
                    "the scheduler returned {}, expected a table or a string that contains a JSON object; \
                     end the function `scheduler` in main.lua with `return plan:schedule()` or another schedule",
                    other.type_name()
                ));
            }
        };
        match value {
            // An empty Lua table converts to an array, but means an empty schedule.
            Value::Array(items) if items.is_empty() && returned.is_table() => Ok(Map::new()),
            value => validate_schedule(value),
        }
    }
}

fn thread_cpu_time() -> Duration {
    Duration::from_millis(thread_cpu_millis())
}

/// Returns the CPU time at which a run that starts now exceeds its limit.
fn cpu_deadline_from_now(limits: SchedulerResourceLimits) -> Duration {
    thread_cpu_time() + limits.time
}

/// Installs a Lua hook that raises an error with the current source line when the CPU time limit is exceeded.
/// If the script catches the error, the hook keeps raising it until the process is killed.
fn install_timeout_hook(
    lua: &Lua,
    cpu_deadline: &Rc<Cell<Duration>>,
    limits: SchedulerResourceLimits,
) -> mlua::Result<()> {
    let cpu_deadline = cpu_deadline.clone();
    let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_TIME_CHECK);
    lua.set_hook(triggers, move |lua, _| {
        if thread_cpu_time() < cpu_deadline.get() {
            return Ok(VmState::Continue);
        }
        let seconds = limits.time.as_secs_f64();
        let location = current_operator_line(lua).map_or(String::new(), |location| format!("{location}: "));
        Err(Error::runtime(format!(
            "{location}timed out here after {seconds} s; check for an infinite loop or too much data"
        )))
    })
}

/// Returns the file and line at which the operator's scheduler code is currently executing. If built-in code
/// is running, such as `pairs`, `table.sort` or verwalter's Lua library, returns the line of the operator's
/// code that called it.
fn current_operator_line(lua: &Lua) -> Option<String> {
    let line = |level| {
        lua.inspect_stack(level, |debug| {
            let file = debug.source().source?.trim_start_matches('@').to_string();
            Some((file, debug.current_line()?))
        })
    };
    let mut lines = (0..MAX_STACK_FRAMES).map_while(line).flatten();
    let (file, line) = lines.find(|(file, _)| file.starts_with(code::SCHEDULER_DIR))?;
    Some(format!("{file}:{line}"))
}

/// Creates the table of Rust functions that verwalter's built-in Lua startup code receives. That code uses
/// the functions to set up the scheduler's environment.
fn create_host_table(
    lua: &Lua,
    code: SchedulerSourceFiles,
    metatables: &JsonObjectMetatables,
    log: &Rc<RefCell<SchedulerLogTailBuffer>>,
) -> mlua::Result<Table> {
    let host = lua.create_table()?;
    let printed = log.clone();
    let print = lua.create_function(move |_, line: mlua::LuaString| {
        printed.borrow_mut().push_line(&line.to_string_lossy());
        Ok(())
    })?;
    host.set("log", print)?;
    let source = lua.create_function(move |lua, name: mlua::LuaString| {
        Ok(match code.find(&name.to_string_lossy()) {
            Ok(module) => (
                Some(lua.create_string(module.text)?),
                module.file,
                module.is_builtin,
            ),
            Err(reason) => (None, reason, false),
        })
    })?;
    host.set("source", source)?;
    let function_location = lua.create_function(|_, function: Function| {
        let info = function.info();
        Ok(format!(
            "{}:{}",
            info.short_src.unwrap_or_default(),
            info.line_defined.unwrap_or_default()
        ))
    })?;
    host.set("place", function_location)?;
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
    host.set("object", metatables.object.clone())?;
    add_json_functions(lua, metatables, &host)?;
    lua_placer::add_functions(lua, &host, metatables.clone(), log.clone())?;
    Ok(host)
}

/// Converts a result to the Lua convention of returning either a value, or nil and an error message.
fn to_lua_result<T>(result: Result<T, String>) -> (Option<T>, Option<String>) {
    match result {
        Ok(value) => (Some(value), None),
        Err(problem) => (None, Some(problem)),
    }
}

/// Adds the JSON functions `encode(value, pretty)` and `decode(text)` to the Lua table `host`. Each function
/// returns its result, or nil and an error message.
fn add_json_functions(lua: &Lua, metatables: &JsonObjectMetatables, host: &Table) -> mlua::Result<()> {
    let encoding = metatables.clone();
    let encode = lua.create_function(move |_, (value, pretty): (LuaValue, bool)| {
        let text = encoding.to_json(&value).and_then(|value| {
            if pretty {
                serde_json::to_string_pretty(&value).map_err(|e| e.to_string())
            } else {
                Ok(canonical::to_json(&value))
            }
        });
        Ok(to_lua_result(text))
    })?;
    host.set("encode", encode)?;
    let decoding = metatables.clone();
    let decode = lua.create_function(move |lua, text: mlua::LuaString| {
        match serde_json::from_slice::<Value>(&text.as_bytes()) {
            Ok(value) => Ok((decoding.to_lua(lua, &value)?, None)),
            Err(e) => Ok((LuaValue::Nil, Some(e.to_string()))),
        }
    })?;
    host.set("decode", decode)
}

/// Removes the scheduler's printed output from the buffer `log`, and formats it as a suffix for an error
/// message.
fn format_captured_output(log: &Rc<RefCell<SchedulerLogTailBuffer>>) -> String {
    match log.borrow_mut().take() {
        text if text.is_empty() => text,
        text => format!("\noutput before the error:\n{text}"),
    }
}

/// Removes internal stack frames from the traceback in a Lua error message. These are the frames of C
/// functions and of the prelude, verwalter's built-in Lua setup code.
fn filter_traceback(text: &str) -> String {
    let Some((message, trace)) = text.split_once("\nstack traceback:\n") else {
        return text.to_string();
    };
    let is_script_frame = |line: &&str| !line.starts_with("\t[C]:") && !line.starts_with("\tenvironment:");
    let trace: Vec<&str> = trace.lines().filter(is_script_frame).collect();
    let message = attribute_to_caller(message, &trace).unwrap_or_else(|| message.into());
    if trace.is_empty() {
        message
    } else {
        format!("{message}\nstack traceback:\n{}", trace.join("\n"))
    }
}

/// Rewrites an error that was raised in the prelude (verwalter's built-in Lua code), so that it names the
/// line that called the prelude. Also replaces internal function names such as `rawformat` with their
/// standard Lua names.
fn attribute_to_caller(message: &str, trace: &[&str]) -> Option<String> {
    let (_, description) = message.strip_prefix("environment:")?.split_once(": ")?;
    let description = description.replacen(" to 'raw", " to '", 1);
    let caller = trace.iter().find_map(|line| line.trim().split_once(": in "));
    Some(caller.map_or(description.clone(), |(caller, _)| {
        format!("{caller}: {description}")
    }))
}

/// Formats a Lua error as a message with its source location, followed by the traceback.
fn describe_lua_error(error: &Error, limits: SchedulerResourceLimits) -> String {
    match error {
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => filter_traceback(text),
        Error::MemoryError(_) => {
            let limit = limits.memory >> 20;
            format!("the scheduler exceeded its memory limit of {limit} MiB")
        }
        Error::CallbackError { traceback, cause } => {
            format!("{}\n{traceback}", describe_lua_error(cause, limits))
        }
        other => other.to_string(),
    }
}
