//! Tests that run WebAssembly modules in real worker processes.

use super::*;

#[cfg(not(feature = "wasm"))]
#[test]
fn a_module_is_refused_with_what_to_do() {
    let mut daemon = Daemon::new("return { scheduler = function() return { by = 'lua' } end }");
    assert_eq!(daemon.next(), json!({"by": "lua"}));
    daemon.write("scheduler/v1/scheduler.wasm", "\0asm");
    let refused = |scheduler: &Scheduler, _: Option<&Event>| {
        let mut errors = scheduler.errors();
        errors.any(|(name, text)| {
            name == ErrorSubject::SchedulerLoad
                && text.contains("built without WebAssembly support; rebuild it with")
        })
    };
    daemon.until(refused);
    assert_eq!(daemon.next(), json!({"by": "lua"}), "the old code goes on");
}

#[cfg(feature = "wasm")]
mod built_in {
    use super::super::query::{Queries, Question};
    use super::super::worker::wasm::tests::{either, module, says, LOOP};
    use super::*;

    #[test]
    fn a_module_counts_instead_of_lua() {
        let mut daemon = Daemon::new("return { scheduler = function() return { by = 'lua' } end }");
        assert_eq!(daemon.next(), json!({"by": "lua"}));
        let path = daemon.files.0.join("scheduler/v1/scheduler.wasm");
        fs::write(
            &path,
            says(
                &["scheduler"],
                r#"{"schedule": {"by": "module"}, "log": "a line"}"#,
            ),
        )
        .unwrap();
        let by = |wanted: &'static str| move |_: &Scheduler, event: Option<&Event>| matches!(event, Some(Event::Scheduled { schedule, .. }) if schedule.data()["by"] == wanted);
        daemon.until(by("module"));
        assert_eq!(daemon.scheduler.log(), "a line\n");
        fs::write(&path, module(&["scheduler"], &[LOOP, &[0x41, 0]].concat(), "")).unwrap();
        daemon.until(|scheduler, _| {
            let mut errors = scheduler.errors();
            // On a busy host, the timeout may expire before the instruction limit is reached.
            let ended =
                |text: &str| text.contains("check for an infinite loop") || text.contains("timed out after");
            errors.any(|(name, text)| name == ErrorSubject::Scheduler && ended(text))
        });
        fs::remove_file(&path).unwrap();
        daemon.until(by("lua"));
    }

    /// The module schedules size 1 without an action and size 2 with an action.
    #[test]
    fn what_an_action_would_change_is_told_by_a_module_too() {
        let schedule =
            |size| json!({"changes": ["sized"], "nodes": {"alpha": {"roles": {"web": {"size": size}}}}});
        let with_action =
            json!({"schedule": schedule(2), "log": "a button", "actions": {"1900000205000": "fine"}});
        let without = json!({"schedule": schedule(1)});
        let mut daemon = Daemon::new("");
        let before = schedule(1).as_object().cloned().unwrap();
        daemon.state.parents = vec![Rc::new(Schedule::new(before, 7, daemon.state.current_id))];
        let state = |actions: &[(u64, Value)]| daemon.state.to_json(&actions.iter().cloned().collect(), "");
        let at = state(&[]).find(r#""actions":{}"#).unwrap() + r#""actions":{"#.len();
        let code = either(at, b'}', &without.to_string(), &with_action.to_string());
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
        let mut trial = trial::Trial::start(&daemon.scheduler.command, LIMITS).unwrap();
        let mut run = |state: &str| trial.run(state).unwrap().schedule.map(Value::from);
        assert_eq!(run(&state(&[])), Some(schedule(1)));
        assert_eq!(run(&state(&[(7, json!({}))])), Some(schedule(2)));
    }

    #[test]
    fn questions_are_answered_by_processes_of_their_own() {
        let files = Temp::new();
        fs::create_dir_all(files.0.join("scheduler/v1")).unwrap();
        let poller = Poller::new().unwrap();
        let mut queries = Queries::with_command(command(&files.0, &[]), &files.0, LIMITS, &poller, 1);
        let mut ask = |text: &str| {
            let names = ["init", "render_roles"];
            fs::write(files.0.join("scheduler/v1/query.wasm"), says(&names, text)).unwrap();
            let question = Question {
                init: json!({}),
                function: "render_roles".into(),
                input: json!({}),
            };
            queries.ask(7, &question, millis()).unwrap();
            loop {
                if let Some((7, answer)) = queries.next(millis()) {
                    return answer;
                }
                poller.wait(&mut Events::new(), queries.deadline()).unwrap();
            }
        };
        assert_eq!(ask(r#"{"Ok": {"all_roles": []}}"#), Ok(json!({"all_roles": []})));
        let error = ask(r#"{"Err": {"kind": "Internal", "message": "no such node", "causes": null}}"#);
        assert_eq!(
            error,
            Err("scheduler/v1/query.wasm: Internal: no such node".into())
        );
        assert!(ask("[]").unwrap_err().contains("expected {\"Ok\""));
    }
}
