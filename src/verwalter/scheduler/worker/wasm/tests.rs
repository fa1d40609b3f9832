//! Tests that use WebAssembly modules assembled from raw bytes. All modules have the same exports and differ
//! only in the body of `scheduler`.

use std::time::Duration;

use serde_json::{json, Value};

use super::*;

const LIMITS: Limits = Limits {
    memory: 1 << 20,
    time: Duration::from_millis(100),
};
/// The address of a test module's data segment.
const TEXT: i32 = 1024;
/// The address that a test module's `alloc` returns.
const INPUT: i32 = 65536;

/// WebAssembly code for an infinite loop.
pub const LOOP: &[u8] = &[0x03, 0x40, 0x0c, 0, 0x0b];
const UNREACHABLE: &[u8] = &[0x00];
/// WebAssembly code that returns its input as the result.
const ECHO: &[u8] = &[0x20, 0];
/// WebAssembly code that grows the memory by one page in an infinite loop.
const GROW: &[u8] = &[0x03, 0x40, 0x41, 1, 0x40, 0, 0x1a, 0x0c, 0, 0x0b];

/// Encodes an integer as signed LEB128.
fn number(mut value: i32) -> Vec<u8> {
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
fn sized(bytes: &[u8]) -> Vec<u8> {
    let (mut length, mut all) = (bytes.len(), Vec::new());
    while length > 0x7f {
        all.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    all.push(length as u8);
    [&all, bytes].concat()
}

fn constant(value: i32) -> Vec<u8> {
    [vec![0x41], number(value)].concat()
}

/// Assembles a module that exports one function with the body `code` under each of `names`. The data segment
/// contains `text`.
pub fn module(names: &[&str], code: &[u8], text: &str) -> Vec<u8> {
    let section = |id: u8, entries: &[Vec<u8>]| {
        let content = [vec![entries.len() as u8], entries.concat()].concat();
        [vec![id], sized(&content)].concat()
    };
    let function = |code: &[u8]| sized(&[&[0], code, &[0x0b]].concat());
    let export = |name: &str, kind: u8, index: u8| [sized(name.as_bytes()), vec![kind, index]].concat();
    let mut exports = vec![
        export("memory", 2, 0),
        export("alloc", 0, 1),
        export("dealloc", 0, 2),
    ];
    exports.extend(names.iter().map(|name| export(name, 0, 3)));
    let import = [sized(b"env"), sized(b"log_panic"), vec![0, 3]].concat();
    let data = [vec![0], constant(TEXT), vec![0x0b], sized(text.as_bytes())].concat();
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
        section(10, &[function(&constant(INPUT)), function(&[]), function(code)]),
        section(11, &[data]),
    ]
    .concat()
}

/// Assembles a module whose exported functions return `text`.
pub fn says(names: &[&str], text: &str) -> Vec<u8> {
    module(names, &constant(TEXT), text)
}

/// Assembles a scheduler that returns `text` if the input byte at `offset` equals `byte`, and `other`
/// otherwise.
pub fn either(at: usize, byte: u8, text: &str, other: &str) -> Vec<u8> {
    let code = [
        // Load the input byte, compare it, and select one of the two addresses.
        constant(TEXT),
        constant(TEXT + text.len() as i32),
        vec![0x20, 0, 0x2d, 0],
        number(at as i32),
        constant(byte.into()),
        vec![0x46, 0x1b],
    ];
    module(&["scheduler"], &code.concat(), &format!("{text}{other}"))
}

fn run(module: &[u8], state: &Value) -> Outcome {
    let mut module = Module::load(module, LIMITS).unwrap();
    module.check("scheduler").unwrap();
    module.run(&state.to_string())
}

fn error(code: &[u8]) -> String {
    let code = [code, &constant(TEXT)].concat();
    let outcome = run(&module(&["scheduler"], &code, "lib.rs: no such role"), &json!({}));
    outcome.schedule.unwrap_err()
}

#[test]
fn a_module_makes_a_schedule_of_a_state() {
    let state =
        json!({"schedule": {"nodes": {"alpha": {}}}, "log": "one\ntwo", "actions": {"7": "done"}, "more": 1});
    let outcome = run(&module(&["scheduler"], ECHO, ""), &state);
    assert_eq!(outcome.schedule.map(Value::Object), Ok(state["schedule"].clone()));
    assert_eq!(
        (&*outcome.log, &outcome.answers["7"]),
        ("one\ntwo\n", &json!("done"))
    );
    // Memory after the JSON value is ignored.
    let outcome = run(&says(&["scheduler"], "{\"schedule\": {}} and more"), &json!({}));
    assert_eq!(outcome.schedule.map(Value::Object), Ok(json!({})));
}

#[test]
fn what_goes_wrong_is_an_error_with_a_reason() {
    assert!(error(LOOP).contains("20 million instructions"), "{}", error(LOOP));
    assert!(
        error(GROW).contains("exceeded its memory limit of 1 MiB"),
        "{}",
        error(GROW)
    );
    assert!(
        error(UNREACHABLE).contains("aborted without a message"),
        "{}",
        error(UNREACHABLE)
    );
    let panic = [
        constant(TEXT + 8),
        constant(12),
        constant(TEXT),
        constant(6),
        constant(42),
        vec![0x10, 0, 0x00],
    ];
    assert_eq!(error(&panic.concat()), "lib.rs:42: no such role");
    for (text, expected) in [
        ("[]", "not an object"),
        ("{}", "no `schedule`"),
        ("{\"schedule\": []}", "not an object"),
        ("{\"schedule\"", "invalid JSON"),
    ] {
        let error = run(&says(&["scheduler"], text), &json!({})).schedule.unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn what_is_no_such_module_is_refused() {
    let load = |bytes: &[u8]| Module::load(bytes, LIMITS).and_then(|module| module.check("scheduler"));
    for foreign in [&b"return {}"[..], b""] {
        assert!(load(foreign).unwrap_err().contains("not a WebAssembly module"));
    }
    assert!(load(b"\0asm\x01\0\0\0\x01").is_err());
    let error = load(&says(&["init"], "{}")).unwrap_err();
    assert!(
        error.contains("does not export a function `scheduler`"),
        "{error}"
    );
    let mut foreign = says(&["scheduler"], "{}");
    let at = foreign.windows(9).position(|name| name == b"log_panic").unwrap();
    foreign[at] = b'x';
    let error = load(&foreign).unwrap_err();
    assert!(error.contains("xog_panic"), "{error}");
}

#[test]
fn mathematics_is_exact() {
    assert_eq!(ldexp(0.75, 4), 12.0);
    assert_eq!(
        ldexp(f64::MIN_POSITIVE, 2045),
        f64::MIN_POSITIVE * 2f64.powi(1023) * 2f64.powi(1022)
    );
    assert_eq!(ldexp(1.5, -1073), f64::from_bits(3));
    assert_eq!((ldexp(1.0, 5000), ldexp(1.0, -5000)), (f64::INFINITY, 0.0));
}
