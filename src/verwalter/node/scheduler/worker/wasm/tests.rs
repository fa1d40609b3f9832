//! Tests that use WebAssembly modules assembled from raw bytes. All modules have the same exports and differ
//! only in the body of `scheduler`.

use std::time::Duration;

use serde_json::{Value, json};

use super::*;

const LIMITS: SchedulerResourceLimits = SchedulerResourceLimits {
    memory: 1 << 20,
    time: Duration::from_millis(100),
};
/// The address of a test module's data segment.
const DATA_ADDRESS: i32 = 1024;
/// The address that a test module's `alloc` returns.
const INPUT_ADDRESS: i32 = 65536;

/// WebAssembly code for an infinite loop.
pub const INFINITE_LOOP: &[u8] = &[0x03, 0x40, 0x0c, 0, 0x0b];
const UNREACHABLE: &[u8] = &[0x00];
/// WebAssembly code that returns its input as the result.
const ECHO: &[u8] = &[0x20, 0];
/// WebAssembly code that grows the memory by one page in an infinite loop.
const GROW_FOREVER: &[u8] = &[0x03, 0x40, 0x41, 1, 0x40, 0, 0x1a, 0x0c, 0, 0x0b];

/// Encodes an integer as signed LEB128.
fn signed_leb128(mut value: i32) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let byte = (value & 0x7f) as u8;
        value >>= 7;
        if value == if byte & 0x40 == 0 { 0 } else { -1 } {
            bytes.push(byte);
            return bytes;
        }
        bytes.push(byte | 0x80);
    }
}

/// Prefixes `bytes` with their length as unsigned LEB128.
fn length_prefixed(bytes: &[u8]) -> Vec<u8> {
    let (mut length, mut prefix) = (bytes.len(), Vec::new());
    while length > 0x7f {
        prefix.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    prefix.push(length as u8);
    [&prefix, bytes].concat()
}

fn i32_const(value: i32) -> Vec<u8> {
    [vec![0x41], signed_leb128(value)].concat()
}

/// Assembles a module that exports one function with the body `code` under each of `names`. The data segment
/// contains `text`.
pub fn assemble_module(names: &[&str], code: &[u8], text: &str) -> Vec<u8> {
    let section = |id: u8, entries: &[Vec<u8>]| {
        let content = [vec![entries.len() as u8], entries.concat()].concat();
        [vec![id], length_prefixed(&content)].concat()
    };
    let function = |code: &[u8]| length_prefixed(&[&[0], code, &[0x0b]].concat());
    let export =
        |name: &str, kind: u8, index: u8| [length_prefixed(name.as_bytes()), vec![kind, index]].concat();
    let mut exports = vec![
        export("memory", 2, 0),
        export("alloc", 0, 1),
        export("dealloc", 0, 2),
    ];
    exports.extend(names.iter().map(|name| export(name, 0, 3)));
    let import = [length_prefixed(b"env"), length_prefixed(b"log_panic"), vec![0, 3]].concat();
    let data = [
        vec![0],
        i32_const(DATA_ADDRESS),
        vec![0x0b],
        length_prefixed(text.as_bytes()),
    ]
    .concat();
    let types = [
        vec![0x60, 1, 0x7f, 1, 0x7f],
        vec![0x60, 1, 0x7f, 0],
        vec![0x60, 2, 0x7f, 0x7f, 1, 0x7f],
        vec![0x60, 5, 0x7f, 0x7f, 0x7f, 0x7f, 0x7f, 0],
    ];
    [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, &types),
        section(2, &[import]),
        section(3, &[vec![0], vec![1], vec![2]]),
        section(5, &[vec![0, 2]]),
        section(7, &exports),
        section(
            10,
            &[function(&i32_const(INPUT_ADDRESS)), function(&[]), function(code)],
        ),
        section(11, &[data]),
    ]
    .concat()
}

/// Assembles a module whose exported functions return `text`.
pub fn module_returning(names: &[&str], text: &str) -> Vec<u8> {
    assemble_module(names, &i32_const(DATA_ADDRESS), text)
}

/// Assembles a scheduler that returns `text` if the input byte at `offset` equals `byte`, and `other`
/// otherwise.
pub fn conditional_scheduler(offset: usize, byte: u8, text: &str, other: &str) -> Vec<u8> {
    let code = [
        // Load the input byte, compare it, and select one of the two addresses.
        i32_const(DATA_ADDRESS),
        i32_const(DATA_ADDRESS + text.len() as i32),
        vec![0x20, 0, 0x2d, 0],
        signed_leb128(offset as i32),
        i32_const(byte.into()),
        vec![0x46, 0x1b],
    ];
    assemble_module(&["scheduler"], &code.concat(), &format!("{text}{other}"))
}

fn run(module: &[u8], state: &Value) -> SchedulerResultAndOutput {
    let mut module = LoadedWasmModule::load(module, LIMITS).unwrap();
    module.check_exports("scheduler").unwrap();
    module.run(&state.to_string())
}

fn run_error(code: &[u8]) -> String {
    let code = [code, &i32_const(DATA_ADDRESS)].concat();
    let outcome = run(
        &assemble_module(&["scheduler"], &code, "lib.rs: no such role"),
        &json!({}),
    );
    outcome.schedule.unwrap_err()
}

#[test]
fn module_returns_schedule_log_and_responses() {
    let state =
        json!({"schedule": {"nodes": {"alpha": {}}}, "log": "one\ntwo", "actions": {"7": "done"}, "more": 1});
    let outcome = run(&assemble_module(&["scheduler"], ECHO, ""), &state);
    assert_eq!(outcome.schedule.map(Value::Object), Ok(state["schedule"].clone()));
    assert_eq!(
        (&*outcome.log, &outcome.responses["7"]),
        ("one\ntwo\n", &json!("done"))
    );
    // The host reads one JSON value from the module's memory, and ignores the bytes after it.
    let outcome = run(
        &module_returning(&["scheduler"], "{\"schedule\": {}} and more"),
        &json!({}),
    );
    assert_eq!(outcome.schedule.map(Value::Object), Ok(json!({})));
}

#[test]
fn traps_and_invalid_results_have_descriptive_errors() {
    assert!(
        run_error(INFINITE_LOOP).contains("20 million instructions"),
        "{}",
        run_error(INFINITE_LOOP)
    );
    assert!(
        run_error(GROW_FOREVER).contains("exceeded its memory limit of 1 MiB"),
        "{}",
        run_error(GROW_FOREVER)
    );
    assert!(
        run_error(UNREACHABLE).contains("aborted without a message"),
        "{}",
        run_error(UNREACHABLE)
    );
    let panic = [
        i32_const(DATA_ADDRESS + 8),
        i32_const(12),
        i32_const(DATA_ADDRESS),
        i32_const(6),
        i32_const(42),
        vec![0x10, 0, 0x00],
    ];
    assert_eq!(run_error(&panic.concat()), "lib.rs:42: no such role");
    for (text, expected) in [
        ("[]", "not an object"),
        ("{}", "no `schedule`"),
        ("{\"schedule\": []}", "not an object"),
        ("{\"schedule\"", "invalid JSON"),
    ] {
        let error = run(&module_returning(&["scheduler"], text), &json!({}))
            .schedule
            .unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn rejects_invalid_modules() {
    let load = |bytes: &[u8]| {
        LoadedWasmModule::load(bytes, LIMITS).and_then(|module| module.check_exports("scheduler"))
    };
    for not_wasm in [&b"return {}"[..], b""] {
        assert!(load(not_wasm).unwrap_err().contains("not a WebAssembly module"));
    }
    assert!(load(b"\0asm\x01\0\0\0\x01").is_err());
    let error = load(&module_returning(&["init"], "{}")).unwrap_err();
    assert!(
        error.contains("does not export a function `scheduler`"),
        "{error}"
    );
    let mut unknown_import = module_returning(&["scheduler"], "{}");
    let at = unknown_import
        .windows(9)
        .position(|name| name == b"log_panic")
        .unwrap();
    unknown_import[at] = b'x';
    let error = load(&unknown_import).unwrap_err();
    assert!(error.contains("xog_panic"), "{error}");
}

#[test]
fn ldexp_is_exact() {
    assert_eq!(ldexp(0.75, 4), 12.0);
    assert_eq!(
        ldexp(f64::MIN_POSITIVE, 2045),
        f64::MIN_POSITIVE * 2f64.powi(1023) * 2f64.powi(1022)
    );
    assert_eq!(ldexp(1.5, -1073), f64::from_bits(3));
    assert_eq!((ldexp(1.0, 5000), ldexp(1.0, -5000)), (f64::INFINITY, 0.0));
}
