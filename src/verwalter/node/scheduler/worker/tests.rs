//! Tests of the Lua environment for schedulers, run in-process without a worker.
//!
//! A scheduler that loops, exhausts its memory or crashes is reported as an error. Equal inputs give equal schedules.

use serde_json::json;

use super::code::SchedulerSourceFiles;
use super::lua::LuaScheduler;
use super::*;

const LIMITS: SchedulerResourceLimits = SchedulerResourceLimits {
    memory: 64 << 20,
    time: Duration::from_millis(300),
};

/// Loads `files` and runs the scheduler with `state`. Returns the result and the printed output.
fn run(files: &[(&str, &str)], state: &Value) -> (Result<Value, String>, String) {
    run_with_limits(LIMITS, files, state)
}

fn run_with_limits(
    limits: SchedulerResourceLimits,
    files: &[(&str, &str)],
    state: &Value,
) -> (Result<Value, String>, String) {
    match LuaScheduler::load(SchedulerSourceFiles::from_texts(files), limits) {
        Ok(environment) => {
            let outcome = environment.run(&state.to_string());
            (outcome.schedule.map(Value::Object), outcome.log)
        }
        Err(e) => (Err(e), String::new()),
    }
}

/// Runs a scheduler whose `scheduler(state)` function has the given `body`.
fn call(body: &str, state: &Value) -> Result<Value, String> {
    let main = format!("return {{ scheduler = function(state) {body} end }}");
    run(&[("main", &main)], state).0
}

/// Evaluates a Lua expression and returns its value as JSON.
fn eval(expression: &str) -> Value {
    let result = call(&format!("return {{ v = {expression} }}"), &json!({}));
    result.unwrap_or_else(|e| panic!("{expression}: {e}"))["v"].take()
}

fn error(body: &str) -> String {
    call(body, &json!({})).unwrap_err()
}

#[test]
fn runs_minimal_scheduler_from_documentation() {
    let main = r#"return { scheduler = function(state)
        return '{"roles":{},"nodes":{}}', "epoch time " .. state.now
    end }"#;
    let (schedule, log) = run(&[("main", main)], &json!({"now": 7}));
    assert_eq!(schedule, Ok(json!({"roles": {}, "nodes": {}})));
    assert_eq!(log, "epoch time 7\n");
}

#[test]
fn accepts_schedule_as_json_string_or_table() {
    for (returned, expected) in [
        ("'{}'", "{}"),
        ("'{}', nil", "{}"),
        ("'{}', 5", "{}"),
        (r#"'{"a":1,"a":2}'"#, r#"{"a":2}"#),
        ("{}", "{}"),
        ("{a = {1, 2}}", r#"{"a":[1,2]}"#),
    ] {
        let actual = call(&format!("return {returned}"), &json!({}));
        assert_eq!(
            actual.map(|v| v.to_string()),
            Ok(expected.to_string()),
            "{returned}"
        );
    }
    for (returned, reason) in [
        ("'[]'", "not an object"),
        ("5", "returned integer"),
        ("'5'", "not an object"),
        ("nil", "returned nil"),
        ("'not json'", "not valid JSON: expected"),
        ("'{} x'", "trailing characters"),
        ("{1}", "not an object"),
        ("{f = print}", "f is a function and cannot be converted to JSON"),
        ("{f = 1/0}", "f is infinite"),
        ("('['):rep(300)", "recursion limit"),
        ("{[{}] = 1}", "the value has a key of type table"),
        ("{a = ('x'):rep(11 << 20)}", "exceeds the limit of 10 MiB"),
    ] {
        let error = error(&format!("return {returned}"));
        assert!(error.contains(reason), "{returned}: {error}");
    }
    assert!(error("local t = {} t.t = t return t").contains("a table that contains itself"));
}

#[test]
fn input_conversion_matches_original_verwalter() {
    let state = json!({
        "actions": {"1900000203000": {"button": {"role": "shop"}}},
        "big": u64::MAX, "gone": null, "holes": [1, null, 3], "empty": {}, "none": [],
    });
    let body = "
        local id, action = next(state.actions)
        return { id = math.type(id), role = action.button.role, big = math.type(state.big), gone = state.gone == nil,
                 length = #state.holes, hole = state.holes[2] == nil, empty = state.empty, none = state.none }";
    let expected = json!({
        "id": "integer", "role": "shop", "big": "float", "gone": true, "length": 3, "hole": true, "empty": {}, "none": [],
    });
    assert_eq!(call(body, &state), Ok(expected));
}

#[test]
fn provides_lua_5_3_functions() {
    assert_eq!(
        eval(
            "{math.pow(2, 3), math.ldexp(1, 4), math.log10(100), math.atan2(0, 1), math.floor(2.5), math.cosh(0)}"
        ),
        json!([8.0, 16.0, 2.0, 0.0, 2, 1.0])
    );
    assert_eq!(eval("select('#', pcall(error, 'x'))"), json!(2));
    assert_eq!(eval("load('return 1 + 1')()"), json!(2));
    assert_eq!(eval("utf8.len('é')"), json!(1));
}

#[test]
fn scheduler_cannot_escape_lua_sandbox() {
    for name in [
        "io",
        "os",
        "dofile",
        "loadfile",
        "package",
        "coroutine",
        "string.dump",
        "debug.getinfo",
        "debug.getregistry",
        "host",
    ] {
        assert_eq!(eval(&format!("{name} == nil")), json!(true), "{name}");
    }
    // Lua bytecode starts with the escape character.
    assert_eq!(
        eval(r#"select(2, load("\27Lua"))"#),
        json!("attempt to load a binary chunk (mode is 't')")
    );
    assert_eq!(eval(r#"(load("\27Lua", "x", "b")) == nil"#), json!(true));
    for name in [
        "missing",
        "../main",
        "/etc/passwd",
        "a/../main",
        "a/../../secret.lua",
    ] {
        let error = error(&format!("require '{name}'"));
        assert!(
            error.contains(&format!("main.lua:1: module '{name}' not found")),
            "{error}"
        );
    }
}

#[test]
fn require_resolves_module_paths() {
    let files = [
        (
            "main",
            "local b = require 'a/b' return { scheduler = function() return { v = { b, require 'a/b.lua', require 'c.d' } } end }",
        ),
        ("a/b", "return ..."),
        ("c", "return 'c'"),
        ("broken", "x ="),
    ];
    assert_eq!(
        run(&files, &json!({})).0,
        Ok(json!({"v": ["a/b", "a/b.lua", "c"]}))
    );
    let mut files = files;
    files[0].1 = "require 'broken'";
    assert!(run(&files, &json!({}))
        .0
        .unwrap_err()
        .starts_with("scheduler/v1/broken.lua:1: unexpected symbol near <eof>\nstack traceback:\n\tscheduler/v1/main.lua:1: "));
    files[0].1 = "return {";
    let error = run(&files, &json!({})).0.unwrap_err();
    assert_eq!(error.lines().count(), 1, "{error}");
    files[0].1 = "require 'main'";
    assert!(
        run(&files, &json!({}))
            .0
            .unwrap_err()
            .contains("module 'main' requires itself")
    );
    for (main, found) in [
        ("return 5", "integer"),
        ("", "nothing"),
        ("return {}", "nil"),
        ("return print", "function"),
    ] {
        files[0].1 = main;
        let error = run(&files, &json!({})).0.unwrap_err();
        assert!(
            error.ends_with(&format!("a function `scheduler`, found {found}")),
            "{error}"
        );
    }
    let error = run(&[("lib", "return 5")], &json!({})).0.unwrap_err();
    assert!(error.contains("main.lua does not exist"), "{error}");
}

#[test]
fn dot_in_module_name_is_directory_separator() {
    let main = "local web = require 'roles.web' return { scheduler = function() return { v = web } end }";
    let files = [
        ("main", main),
        ("roles/web", "return 'web'"),
        ("roles", "return 'all'"),
    ];
    assert_eq!(run(&files[..2], &json!({})).0, Ok(json!({"v": "web"})));
    assert_eq!(run(&files, &json!({})).0, Ok(json!({"v": "web"})));
}

#[test]
fn operator_module_overrides_toolbox_module() {
    let main = "return { scheduler = function() return { v = require 'toolbox/repr', w = require 'toolbox/json'.encode {} } end }";
    let files = [("main", main), ("toolbox/repr", "return 'mine'")];
    assert_eq!(run(&files, &json!({})).0, Ok(json!({"v": "mine", "w": "[]"})));
}

#[test]
fn error_has_source_location_and_output_is_retained() {
    let main = "return { scheduler = function()\n print('before', {}, nil)\n error('boom')\nend }";
    let (schedule, log) = run(&[("main", main)], &json!({}));
    let error = schedule.unwrap_err();
    assert!(
        error.starts_with("scheduler/v1/main.lua:3: boom\nstack traceback:"),
        "{error}"
    );
    assert_eq!(log, "before\ttable: 1\tnil\n");
}

#[test]
fn prelude_errors_point_to_calling_line() {
    for (call, expected) in [
        ("string.format('%d', 2.5)", "bad argument #2 to 'format'"),
        ("table.sort({1, 'a'})", "attempt to compare"),
        ("setmetatable(1, {})", "bad argument #1 to 'setmetatable'"),
        ("math.randomseed('a')", "bad argument #1 to 'randomseed'"),
    ] {
        let error = error(&format!("\n\n{call}\n"));
        assert!(
            error.starts_with(&format!("scheduler/v1/main.lua:3: {expected}")),
            "{error}"
        );
    }
}

#[test]
fn fields_can_be_cleared_during_nested_next_calls() {
    for inner in ["next({x = 1})", "next(t)"] {
        let body = format!(
            "local t, seen = {{7, 8, a = 1, b = 2, [true] = 3}}, {{}}
            for k in next, t do t[k] = nil; {inner}; seen[#seen + 1] = tostring(k) end
            return {{ seen = table.concat(seen, ' '), empty = next(t) == nil }}"
        );
        assert_eq!(
            call(&body, &json!({})),
            Ok(json!({"seen": "1 2 a b true", "empty": true}))
        );
    }
}

#[test]
fn infinite_loops_and_memory_exhaustion_are_errors() {
    let error_of = |main: &str| run(&[("main", main)], &json!({})).0.unwrap_err();
    let looping = error_of("return { scheduler = function()\n while true do end\nend }");
    assert!(
        looping.starts_with("scheduler/v1/main.lua:2: timed out here after 0.3 s"),
        "{looping}"
    );
    assert!(error_of("while true do end").contains("main.lua:1: timed out here"));
    // The timeout occurs inside verwalter's built-in Lua implementation of `table.sort`, but is reported at
    // the scheduler's line that called it.
    let sorting =
        error_of("local t = {}\nfor i = 1, 100000 do t[i] = -i end\nwhile true do table.sort(t) end");
    assert!(sorting.contains("main.lua:3: timed out here"), "{sorting}");
    let flood = error("local t = {} for i = 1, 1e9 do t[i] = ('x'):rep(1 << 20) .. i end");
    assert!(flood.contains("exceeded its memory limit of 64 MiB"), "{flood}");
    let text = error("return ('x'):rep(1 << 40)");
    assert!(text.contains("resulting string too large"), "{text}");
    let code = SchedulerSourceFiles::from_texts(&[("main", "local function f() return 1 + f() end f()")]);
    let time = Duration::from_secs(60);
    let deep = LuaScheduler::load(
        code,
        SchedulerResourceLimits {
            time,
            memory: 1 << 30,
        },
    )
    .err()
    .unwrap();
    assert!(deep.contains("stack overflow"), "{deep}");
}

#[test]
fn table_iteration_order_is_deterministic() {
    let order = "(function(t) local s = {} for k in pairs(t) do s[#s + 1] = type(k) == 'table' and k.n or tostring(k) end return s end)";
    assert_eq!(
        eval(&format!(
            "{order}({{b = 1, a = 1, [10] = 1, [2] = 1, [1.5] = 1, [true] = 1, [false] = 1, [{{n = 'y'}}] = 1, [{{n = 'x'}}] = 1}})"
        )),
        json!(["1.5", "2", "10", "a", "b", "false", "true", "x", "y"])
    );
    // Iterate with `next` while removing keys.
    let body = "
        local t, seen = {}, {}
        for i = 1, 100 do t['k' .. i % 10 .. i] = i end
        local k, v = next(t)
        while k do
            seen[#seen + 1] = k
            t[k] = nil
            k, v = next(t, k)
        end
        local sorted = { table.unpack(seen) }
        table.sort(sorted)
        return { n = #seen, same = table.concat(seen) == table.concat(sorted), left = next(t) == nil }";
    assert_eq!(
        call(body, &json!({})),
        Ok(json!({"n": 100, "same": true, "left": true}))
    );
    assert!(
        error("for _ in pairs({[{}] = 1, [{}] = 1}) do end")
            .contains("two tables used as keys look the same")
    );
    assert!(
        error("pairs(nil)")
            .starts_with("scheduler/v1/main.lua:1: bad argument #1 to 'pairs' (table expected, got nil)")
    );
    assert_eq!(
        eval(
            "(function() local s = {} for k, v in pairs(setmetatable({}, {__pairs = function() return next, {5} end})) do s[k] = v end return s end)()"
        ),
        json!([5])
    );
}

#[test]
fn sort_is_stable_and_strings_contain_no_addresses() {
    let body = "
        local t = {}
        for i = 1, 500 do t[i] = { i % 7, i } end
        table.sort(t, function(a, b) return a[1] < b[1] end)
        for i = 2, 500 do
            local a, b = t[i - 1], t[i]
            assert(a[1] < b[1] or a[1] == b[1] and a[2] < b[2])
        end
        return {}";
    assert_eq!(call(body, &json!({})), Ok(json!({})));
    assert_eq!(
        eval("(function(t) table.sort(t) return t end)({3, 1, 2})"),
        json!([1, 2, 3])
    );
    assert!(error("table.sort({1, 'x'})").contains("attempt to compare"));
    assert_eq!(
        eval("{tostring({}), tostring(print), ('%5s|%d|%%|%s'):format({}, 3, nil), ('%p'):format({})}"),
        json!(["table: 1", "function: 2", "table: 3|3|%|nil", "4"])
    );
    assert_eq!(
        eval("tostring(setmetatable({}, {__tostring = function() return 'me' end}))"),
        json!("me")
    );
    assert!(error("('%d'):format({})").contains("number expected, got table"));
}

#[test]
fn random_numbers_and_garbage_collection_are_deterministic() {
    // In the real worker process, each scheduler run is isolated in its own forked child. This test does not
    // fork, so it covers only the state that the Lua environment resets itself.
    assert_eq!(eval("math.random(1000000)"), eval("math.random(1000000)"));
    assert_eq!(eval("collectgarbage('count')"), json!(0));
    let weak = "(function() local t = setmetatable({}, {__mode = 'k'}) t[{}] = 1 for i = 1, 1e5 do local _ = {} end return (next(t)) ~= nil end)()";
    assert_eq!(eval(weak), json!(true));
}

/// Runs the Lua test files of the scheduler's built-in Lua library. Each file returns a table of test
/// functions by name.
#[test]
fn the_toolbox_passes_its_tests() {
    let main = "
        local tests = require 'tests'
        return { scheduler = function()
            local ran = 0
            for name, test in pairs(tests) do
                print(name)
                test()
                ran = ran + 1
            end
            return { ran = ran }
        end }";
    // Raise the time limit, because a single scheduler run executes many tests of the built-in Lua library.
    let limits = SchedulerResourceLimits {
        time: Duration::from_secs(120),
        ..LIMITS
    };
    for tests in [
        include_str!("toolbox/tests.lua"),
        include_str!("toolbox/placement_tests.lua"),
        include_str!("toolbox/safety_tests.lua"),
    ] {
        let files = [("main", main), ("tests", tests)];
        let (schedule, log) = run_with_limits(limits, &files, &json!({}));
        let ran = schedule.unwrap_or_else(|e| panic!("in the last of these tests:\n{log}\n{e}"));
        assert_eq!(ran["ran"], tests.matches("\nfunction tests.").count());
        assert!(ran["ran"].as_u64() > Some(10));
    }
}

#[test]
fn a_scheduler_that_omits_the_running_applications_fails() {
    let run = |statement: &str, applications: Value, stored: Value| {
        let main = format!(
            "return {{ scheduler = function(state)
                local plan = require('toolbox/cluster').plan(state)
                {statement}
                return plan:schedule()
            end }}"
        );
        let stored = json!({"written_by": "toolbox/applications", "applications": stored});
        let mut state = json!({"now": 1, "current_host": "a", "current_id": "id-a", "peers": {}});
        state["parents"] = json!([{ "application_state": stored }]);
        state["applications"] = applications;
        let code = code::SchedulerSourceFiles::from_texts(&[("main", main.as_str())]);
        let mut scheduler = super::LoadedScheduler::load(code, LIMITS).unwrap();
        scheduler.run(&state.to_string()).schedule
    };
    let shop = || json!({"shop": {"network": "10.201.0.0/16", "bridge": "app-201"}});
    assert!(run("", shop(), shop()).unwrap_err().contains(".place(plan)"));
    run("require('toolbox/applications').place(plan)", shop(), shop()).unwrap();
    run("", json!({}), shop()).unwrap();
    run("", shop(), json!({})).unwrap();
}

#[test]
fn the_rust_type_defines_every_field_of_the_toolbox_rollout_state() {
    use verwalter_model::schedule::rollout::RoleRolloutProgress;
    let body = r#"
        local upgrade, states, rollout = require "toolbox/upgrade", {}, nil
        local healthy = { errors = 0, applied = true, instances = { total = 1, ready = 1, crashing = 0 } }
        local function step(seconds, wanted, unreachable, missing_image)
            rollout = upgrade.step(rollout, {
                role = "shop", wanted = wanted, now = (1800000000 + seconds) * 1000, pause = 600, healthy = 5,
                machines = { a = not unreachable and healthy or nil, b = healthy }, silent = { a = unreachable },
                hosts = function() return { "a", "b" } end, lacks = function() return missing_image, 0 end,
            })
            states["at " .. seconds] = rollout
        end
        step(0, "v1") step(1, "v2", nil, "shop.1") step(2, "v2") step(3, "v2") step(4, "v2", true) step(20, "v2", true)
        step(21, "v2") step(22, "v3", nil, "shop.2")
        return { upgrades = states }"#;
    let schedule = call(body, &json!({})).unwrap();
    let mut fields = std::collections::BTreeSet::new();
    for (step, state) in RoleRolloutProgress::all(schedule.as_object().unwrap()) {
        let state = state.unwrap();
        assert_eq!(json!(state.unknown_fields), json!({}), "{step}");
        fields.extend(json!(state).as_object().unwrap().keys().cloned());
    }
    assert_eq!(
        Vec::from_iter(fields).join(" "),
        "again at between done failed failing from missing since to waits well why"
    );
}

/// Runs the Lua code blocks in the Lua API reference page, and checks each `EXPRESSION --> RESULT` example.
/// The result may be on the next line.
///
/// A block that follows a `<!-- test: … -->` comment is skipped, because it is a fragment or belongs to
/// another test.
#[test]
fn lua_api_reference_examples_are_correct() {
    let page = sys::testing::read_repository_file("docs/schedulers/lua-api.md").replace("\n--> ", " --> ");
    let blocks: Vec<&str> = page
        .split("\n\n```lua\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .collect();
    let (mut checks, mut failures) = (0, Vec::new());
    for block in &blocks {
        let mut code = String::new();
        for line in block.lines() {
            match line.split_once(" --> ") {
                Some((expression, expected)) => {
                    checks += 1;
                    code += &format!("check([==[{expression}]==], [==[{expected}]==], {expression})\n");
                }
                None => code += &format!("{line}\n"),
            }
        }
        let check = "local function check(expression, expected, ...)
                local texts, encode = {}, require('toolbox/json').encode
                for i = 1, select('#', ...) do texts[i] = encode((select(i, ...))) end
                while #texts > 1 and texts[#texts] == 'null' do texts[#texts] = nil end
                local is = #texts == 0 and 'null' or table.concat(texts, ', ')
                if is ~= expected then print('WRONG: ' .. expression .. ' is ' .. is) end
            end\n";
        let main = format!("return {{ scheduler = function()\n{check}{code}return {{}} end }}");
        let (result, log) = run(&[("main", &main)], &json!({}));
        failures.extend(
            log.lines()
                .filter(|line| line.starts_with("WRONG"))
                .map(String::from),
        );
        failures.extend(result.err());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(blocks.len() > 9 && checks > 60, "{} {checks}", blocks.len());
}

#[test]
fn all_names_of_a_toolbox_module_share_one_instance() {
    for alias in ["toolbox/modules/log", "toolbox/log.lua"] {
        assert_eq!(
            eval(&format!("require '{alias}' == require 'toolbox/log'")),
            true,
            "{alias}"
        );
    }
}
