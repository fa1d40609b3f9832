//! Tests that run WebAssembly modules in real worker processes.

use super::*;

#[cfg(not(feature = "wasm"))]
#[test]
fn rejects_module_without_wasm_support() {
    let mut daemon = SchedulerTestDaemon::new("return { scheduler = function() return { by = 'lua' } end }");
    assert_eq!(daemon.next_schedule(), json!({"by": "lua"}));
    daemon.write("scheduler/v1/scheduler.wasm", "\0asm");
    let refused = |scheduler: &SchedulerRunner, _: Option<&SchedulerEvent>| {
        let mut errors = scheduler.errors();
        errors.any(|(name, text)| {
            name == FailingDaemonComponent::SchedulerLoad
                && text.contains("built without WebAssembly support; rebuild it with")
        })
    };
    daemon.run_until(refused);
    assert_eq!(
        daemon.next_schedule(),
        json!({"by": "lua"}),
        "the old code goes on"
    );
}

#[cfg(feature = "wasm")]
mod built_in {
    use super::super::query::{WasmQueryRequest, WasmQueryRunner};
    use super::super::worker::wasm::tests::{
        INFINITE_LOOP, assemble_module, conditional_scheduler, module_returning,
    };
    use super::*;

    #[test]
    fn wasm_module_takes_precedence_over_lua() {
        let mut daemon =
            SchedulerTestDaemon::new("return { scheduler = function() return { by = 'lua' } end }");
        assert_eq!(daemon.next_schedule(), json!({"by": "lua"}));
        let path = daemon.files.0.join("scheduler/v1/scheduler.wasm");
        fs::write(
            &path,
            module_returning(
                &["scheduler"],
                r#"{"schedule": {"by": "module"}, "log": "a line"}"#,
            ),
        )
        .unwrap();
        let scheduled_by = |expected: &'static str| {
            move |_: &SchedulerRunner, event: Option<&SchedulerEvent>| matches!(event, Some(SchedulerEvent::Scheduled { schedule, .. }) if schedule.data()["by"] == expected)
        };
        daemon.run_until(scheduled_by("module"));
        assert_eq!(daemon.scheduler.log(), "a line\n");
        fs::write(
            &path,
            assemble_module(&["scheduler"], &[INFINITE_LOOP, &[0x41, 0]].concat(), ""),
        )
        .unwrap();
        daemon.run_until(|scheduler, _| {
            let mut errors = scheduler.errors();
            // On a busy host, the timeout may expire before the instruction limit is reached.
            let was_stopped =
                |text: &str| text.contains("check for an infinite loop") || text.contains("timed out after");
            errors.any(|(name, text)| name == FailingDaemonComponent::Scheduler && was_stopped(text))
        });
        fs::remove_file(&path).unwrap();
        daemon.run_until(scheduled_by("lua"));
    }

    /// Previews an operator action with a WebAssembly scheduler. The test scheduler sets the variable `size`
    /// of the application `web` to 1 if there is no action, and to 2 if there is one.
    #[test]
    fn previews_action_with_wasm_module() {
        let schedule =
            |size| json!({"changes": ["sized"], "nodes": {"alpha": {"roles": {"web": {"size": size}}}}});
        let with_action =
            json!({"schedule": schedule(2), "log": "a button", "actions": {"1900000205000": "fine"}});
        let without = json!({"schedule": schedule(1)});
        let mut daemon = SchedulerTestDaemon::new("");
        let before = schedule(1).as_object().cloned().unwrap();
        daemon.state.parents = vec![Rc::new(ClusterSchedule::new(
            before,
            UnixTime::from_millis(7),
            daemon.state.current_id,
        ))];
        let state = |actions: &[(u64, Value)]| daemon.state.to_json(&actions.iter().cloned().collect(), "");
        let at = state(&[]).find(r#""actions":{}"#).unwrap() + r#""actions":{"#.len();
        let code = conditional_scheduler(at, b'}', &without.to_string(), &with_action.to_string());
        fs::write(daemon.files.0.join("scheduler/v1/scheduler.wasm"), code).unwrap();

        let result: Value = serde_json::from_str(&daemon.preview(json!({"button": {}})).unwrap()).unwrap();
        let size = json!({"name": "size", "before": 1, "after": 2});
        let expected = json!({
            "changes": [{"node": "alpha", "role": "web", "what": "changed", "variables": [size]}],
            "notes": ["sized"],
            "answer": "fine",
            "log": "a button\n",
        });
        assert_eq!(result, expected);

        // Run the module on a saved input, as `verwalter_plan` does.
        let mut trial = standalone::StandaloneScheduler::start(&daemon.scheduler.command, LIMITS).unwrap();
        let mut run = |state: &str| trial.run(state).unwrap().schedule.map(Value::from);
        assert_eq!(run(&state(&[])), Some(schedule(1)));
        assert_eq!(run(&state(&[(7, json!({}))])), Some(schedule(2)));
    }

    #[test]
    fn queries_run_in_separate_processes() {
        let files = TestTempDir::new();
        fs::create_dir_all(files.0.join("scheduler/v1")).unwrap();
        let poller = EpollPoller::new().unwrap();
        let mut queries =
            WasmQueryRunner::with_command(test_worker_command(&files.0, &[]), &files.0, LIMITS, &poller, 1);
        let mut run_query = |text: &str| {
            let names = ["init", "render_roles"];
            fs::write(
                files.0.join("scheduler/v1/query.wasm"),
                module_returning(&names, text),
            )
            .unwrap();
            let request = WasmQueryRequest {
                init: json!({}),
                function: "render_roles".into(),
                input: json!({}),
            };
            queries.start_query(7, &request, MonotonicTime::now()).unwrap();
            loop {
                if let Some((7, response)) = queries.next_response(MonotonicTime::now()) {
                    return response;
                }
                poller
                    .wait(&mut EpollEventBuffer::new(), queries.deadline())
                    .unwrap();
            }
        };
        assert_eq!(
            run_query(r#"{"Ok": {"all_roles": []}}"#),
            Ok(json!({"all_roles": []}))
        );
        let error = run_query(r#"{"Err": {"kind": "Internal", "message": "no such node", "causes": null}}"#);
        assert_eq!(
            error,
            Err("scheduler/v1/query.wasm: Internal: no such node".into())
        );
        assert!(run_query("[]").unwrap_err().contains("expected {\"Ok\""));
    }
}
