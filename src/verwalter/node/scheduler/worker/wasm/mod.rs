//! Runs WebAssembly modules: `scheduler.wasm`, which replaces `main.lua`, and `query.wasm`.
//!
//! A module exports `memory`, `alloc(length) -> pointer`, `dealloc(pointer)` and its entry points. An entry
//! point takes a pointer to JSON and its length, and returns a pointer to JSON. The result has no length, so
//! exactly one JSON value is read from that address.

use serde_json::Value;
use wasmi::{
    Caller, CompilationMode, Config, Engine, Error, Extern, Instance, Linker, Memory, Store, StoreLimits,
    StoreLimitsBuilder, TrapCode, TypedFunc,
};

use super::outcome::{
    OperatorActionResponses, SchedulerLogTailBuffer, SchedulerResourceLimits, SchedulerResultAndOutput,
    validate_responses, validate_schedule,
};

/// The number of WebAssembly instructions that a module may execute per millisecond of its time limit. A
/// typical host runs faster than this, so a module reaches this deterministic limit before the timeout.
const FUEL_PER_MS: u64 = 200_000;
/// The maximum number of elements in a module's tables, which hold the targets of indirect calls.
const MAX_TABLE_ELEMENTS: usize = 1 << 20;

/// The state of a WebAssembly module that the host functions (its imports) can access.
struct WasmLimitsAndPanic {
    limits: StoreLimits,
    /// The message that the module passed to `log_panic` before it aborted.
    panic_message: Option<String>,
}

/// An instantiated WebAssembly module that is ready to be called.
pub struct LoadedWasmModule {
    store: Store<WasmLimitsAndPanic>,
    instance: Instance,
    memory: Memory,
    limits: SchedulerResourceLimits,
}

impl LoadedWasmModule {
    /// Compiles a module and runs its start function.
    ///
    /// Fails if the bytes are not a valid module, if the module imports unknown functions, or if it does not
    /// export its memory.
    pub fn load(module: &[u8], limits: SchedulerResourceLimits) -> Result<LoadedWasmModule, String> {
        if !module.starts_with(b"\0asm") {
            return Err("not a WebAssembly module; compile it for the target wasm32-unknown-unknown".into());
        }
        // A lazy compilation would make the fuel of a run depend on the earlier runs.
        let mut config = Config::default();
        let engine = Engine::new(config.consume_fuel(true).compilation_mode(CompilationMode::Eager));
        let module = wasmi::Module::new(&engine, module).map_err(|e| e.to_string())?;
        let host = WasmLimitsAndPanic {
            limits: StoreLimitsBuilder::new()
                .memory_size(limits.memory)
                .table_elements(MAX_TABLE_ELEMENTS)
                .trap_on_grow_failure(true)
                .build(),
            panic_message: None,
        };
        let mut store = Store::new(&engine, host);
        store.limiter(|host| &mut host.limits);
        refuel(&mut store, limits)?;
        let linker = linker(&engine).map_err(|e| e.to_string())?;
        let instance = linker.instantiate_and_start(&mut store, &module);
        let instance = instance.map_err(|e| describe_wasm_error(&e, &mut store, limits))?;
        let memory = instance.get_memory(&store, "memory");
        let memory = memory.ok_or("the WebAssembly module must export its memory as `memory`")?;
        Ok(LoadedWasmModule {
            store,
            instance,
            memory,
            limits,
        })
    }

    /// Checks that the module exports `function`, `alloc` and `dealloc` with the expected types.
    pub fn check_exports(&self, function: &str) -> Result<(), String> {
        self.typed_export::<i32, i32>("alloc")?;
        self.typed_export::<i32, ()>("dealloc")?;
        self.typed_export::<(i32, i32), i32>(function).map(drop)
    }

    /// Runs the module's `scheduler` function with the JSON input `state`.
    pub fn run(&mut self, state: &str) -> SchedulerResultAndOutput {
        let (mut log, mut responses) = (SchedulerLogTailBuffer::default(), OperatorActionResponses::new());
        let schedule = self.call("scheduler", state).and_then(|result| {
            let Value::Object(mut result) = result else {
                return Err(
                    "the scheduler returned JSON that is not an object; return an object with a \
                     `schedule` field"
                        .into(),
                );
            };
            if let Some(text) = result.get("log").and_then(Value::as_str) {
                text.lines().for_each(|line| log.push_line(line));
            }
            responses = validate_responses(result.remove("actions").unwrap_or_default())?;
            let schedule = result.remove("schedule");
            validate_schedule(schedule.ok_or(
                "the result of the scheduler has no `schedule` field; return an object such as \
                 {\"schedule\": {…}}",
            )?)
        });
        SchedulerResultAndOutput {
            schedule,
            responses,
            log: log.take(),
        }
    }

    fn typed_export<P: wasmi::WasmParams, R: wasmi::WasmResults>(
        &self,
        name: &str,
    ) -> Result<TypedFunc<P, R>, String> {
        let export = self.instance.get_typed_func(&self.store, name);
        export.map_err(|e| {
            format!(
                "the module does not export a function `{name}` of the expected type: {e}; the required \
                 types are alloc(i32) -> i32, dealloc(i32), and (i32, i32) -> i32 for any other function"
            )
        })
    }

    /// Calls the exported function `name` with the JSON `input`, and parses the JSON that it returns.
    pub fn call(&mut self, name: &str, input: &str) -> Result<Value, String> {
        let alloc = self.typed_export::<i32, i32>("alloc")?;
        let dealloc = self.typed_export::<i32, ()>("dealloc")?;
        let function = self.typed_export::<(i32, i32), i32>(name)?;
        let store = &mut self.store;
        refuel(store, self.limits)?;
        let length = i32::try_from(input.len()).map_err(|_| {
            "the input of scheduler.wasm exceeds 2 GiB; remove unneeded files from runtime/ in the \
                 configuration directory"
        })?;
        let describe =
            |e: Error, store: &mut Store<WasmLimitsAndPanic>| describe_wasm_error(&e, store, self.limits);
        let input_ptr = alloc.call(&mut *store, length).map_err(|e| describe(e, store))?;
        let written = self
            .memory
            .write(&mut *store, input_ptr as u32 as usize, input.as_bytes());
        written.map_err(|_| {
            "`alloc` returned an address outside the memory of the module; fix that function in the \
             WebAssembly module"
        })?;
        let result = function
            .call(&mut *store, (input_ptr, length))
            .map_err(|e| describe(e, store))?;
        dealloc
            .call(&mut *store, input_ptr)
            .map_err(|e| describe(e, store))?;
        let text = self
            .memory
            .data(&*store)
            .get(result as u32 as usize..)
            .unwrap_or_default();
        let mut values = serde_json::Deserializer::from_slice(text).into_iter();
        let value = values.next().unwrap_or(Ok(Value::Null));
        let value = value.map_err(|e| {
            format!("`{name}` returned invalid JSON: {e}; fix that function in the WebAssembly module")
        })?;
        dealloc
            .call(&mut *store, result)
            .map_err(|e| describe(e, store))?;
        Ok(value)
    }
}

fn refuel(store: &mut Store<WasmLimitsAndPanic>, limits: SchedulerResourceLimits) -> Result<(), String> {
    let fuel = (limits.time.as_millis() as u64).saturating_mul(FUEL_PER_MS);
    store.set_fuel(fuel).map_err(|e| e.to_string())
}

fn describe_wasm_error(
    error: &Error,
    store: &mut Store<WasmLimitsAndPanic>,
    limits: SchedulerResourceLimits,
) -> String {
    let panic_message = store.data_mut().panic_message.take();
    match error.as_trap_code() {
        _ if panic_message.is_some() => panic_message.unwrap_or_default(),
        Some(TrapCode::OutOfFuel) => {
            let millions = limits.time.as_millis() as u64 * FUEL_PER_MS / 1_000_000;
            format!(
                "the module was stopped after {millions} million instructions; check for an infinite loop"
            )
        }
        Some(TrapCode::GrowthOperationLimited) => {
            let limit = limits.memory >> 20;
            format!("the scheduler exceeded its memory limit of {limit} MiB")
        }
        Some(TrapCode::UnreachableCodeReached) => {
            "the module aborted without a message; call `log_panic` to report the reason".into()
        }
        _ => error.to_string(),
    }
}

/// Creates a linker with the functions that a module may import from `env`: `log_panic`, and the math
/// functions that compilers expect the host to provide.
fn linker(engine: &Engine) -> Result<Linker<WasmLimitsAndPanic>, Error> {
    let mut linker = Linker::new(engine);
    linker.func_wrap("env", "log_panic", log_panic)?;
    linker.func_wrap("env", "pow", f64::powf)?;
    linker.func_wrap("env", "fmod", |x: f64, y: f64| x % y)?;
    linker.func_wrap("env", "exp2", f64::exp2)?;
    linker.func_wrap("env", "exp2f", f32::exp2)?;
    linker.func_wrap("env", "log10", f64::log10)?;
    linker.func_wrap("env", "log10f", f32::log10)?;
    linker.func_wrap("env", "ldexp", ldexp)?;
    linker.func_wrap("env", "ldexpf", |x: f32, power: i32| {
        ldexp(x.into(), power) as f32
    })?;
    Ok(linker)
}

fn log_panic(
    mut caller: Caller<'_, WasmLimitsAndPanic>,
    message: i32,
    length: i32,
    file: i32,
    file_length: i32,
    line: i32,
) {
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    let text = |at: i32, length: i32| {
        let (at, length) = (at as u32 as usize, length as u32 as usize);
        let bytes = memory.map(|memory| memory.data(&caller)).unwrap_or_default();
        let bytes = bytes
            .get(at..)
            .and_then(|bytes| bytes.get(..length.min(64 << 10)));
        String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned()
    };
    let panic_message = format!("{}:{line}: {}", text(file, file_length), text(message, length));
    caller.data_mut().panic_message = Some(panic_message);
}

/// Returns `x` multiplied by 2 to the given power. Scales in steps, so that intermediate results neither
/// overflow nor underflow.
fn ldexp(mut x: f64, power: i32) -> f64 {
    let mut rest = power.clamp(-2200, 2200);
    while rest != 0 {
        let step = if rest < -1022 { -969 } else { rest.min(1023) };
        x *= 2f64.powi(step);
        rest -= step;
    }
    x
}

#[cfg(test)]
pub mod tests;
