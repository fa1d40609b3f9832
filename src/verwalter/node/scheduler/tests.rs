//! Tests that drive the scheduler runner as the daemon does, with a real worker process.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use sys::poller::EpollEventBuffer;
use sys::testing::TestTempDir;

use super::input::tests::{peer, state};
use super::*;

mod wasm;

/// The environment variable that passes the configuration directory to the test worker.
const CONFIG_DIR_ENV_VAR: &str = "VERWALTER_TEST_CONFIG";
const LIMITS: SchedulerResourceLimits = SchedulerResourceLimits {
    memory: 64 << 20,
    time: Duration::from_millis(1000),
};

/// The entry point of the scheduler worker process in tests. Other tests start a worker by running the test
/// binary again, with this function selected as the only test.
#[test]
#[ignore = "it is the process of other tests"]
fn process() {
    let config = std::env::var_os(CONFIG_DIR_ENV_VAR).expect("other tests start this one");
    let config = PathBuf::from(config);
    let code = if std::env::args().any(|argument| argument == worker::query::QUERY_MODULE_FILE) {
        worker::query::serve(&config, LIMITS)
    } else {
        worker::serve(&config, LIMITS)
    };
    std::process::exit(code.unwrap_or(99));
}

/// Returns a command that starts the test binary as the worker for the configuration directory `config`.
fn test_worker_command(config: &Path, env: &[(&str, &str)]) -> SchedulerWorkerCommand {
    let (_, module) = module_path!().split_once("::").unwrap();
    let test_binary = std::env::current_exe().unwrap();
    // Discard standard output, because the test harness writes to it.
    let script = "exec \"$0\" --exact --ignored --nocapture --test-threads=1 \"$@\" >/dev/null";
    let test = format!("{module}::process");
    let argv = ["sh", "-c", script, test_binary.to_str().unwrap(), &test];
    let env = env.iter().map(|(name, value)| (name.into(), value.into()));
    SchedulerWorkerCommand {
        program: "/bin/sh".into(),
        argv: argv.into_iter().map(Into::into).collect(),
        env: env.chain([(CONFIG_DIR_ENV_VAR.into(), config.into())]).collect(),
    }
}

/// A minimal daemon event loop that drives a scheduler runner in tests.
struct SchedulerTestDaemon {
    files: TestTempDir,
    scheduler: SchedulerRunner,
    start: MonotonicTime,
    state: SchedulerClusterSnapshot,
}

impl SchedulerTestDaemon {
    /// Creates a test daemon that is the cluster leader. `main` is the source code of its scheduler,
    /// `main.lua`.
    fn new(main: &str) -> SchedulerTestDaemon {
        SchedulerTestDaemon::with_env(main, &[])
    }

    fn with_env(main: &str, env: &[(&str, &str)]) -> SchedulerTestDaemon {
        let files = TestTempDir::new();
        fs::create_dir_all(files.0.join("scheduler/v1")).unwrap();
        fs::create_dir(files.0.join("runtime")).unwrap();
        fs::write(files.0.join("scheduler/v1/main.lua"), main).unwrap();
        let command = test_worker_command(&files.0, env);
        let mut daemon = SchedulerTestDaemon {
            files,
            scheduler: SchedulerRunner::with_command(command, LIMITS, &EpollPoller::new().unwrap(), 1),
            start: MonotonicTime::now(),
            state: state(),
        };
        daemon.scheduler.become_leader(MonotonicTime::ZERO);
        daemon
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + MonotonicTime::now().duration_since(self.start)
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.files.0.join(path), text).unwrap();
    }

    /// Runs the event loop until `done` returns true for the scheduler and its latest event. Panics on
    /// timeout.
    fn run_until(
        &mut self,
        done: impl Fn(&SchedulerRunner, Option<&SchedulerEvent>) -> bool,
    ) -> Option<SchedulerEvent> {
        for _ in 0..10_000 {
            let now = self.now();
            let state = &self.state;
            let event = self.scheduler.poll(now, &mut || state.clone());
            if let Some(SchedulerEvent::Scheduled { schedule, .. }) = &event {
                self.state.parents = vec![schedule.clone()];
            }
            if done(&self.scheduler, event.as_ref()) {
                return event;
            }
            if event.is_none() {
                assert!(
                    now < MonotonicTime::from_millis(60_000),
                    "{:?} {}",
                    self.scheduler.status.errors,
                    self.scheduler.log()
                );
                self.wait();
            }
        }
        panic!("the loop does not rest: {:?}", self.scheduler);
    }

    fn wait(&self) {
        let deadline = self
            .scheduler
            .deadline()
            .map(|at| self.start + at.duration_since(MonotonicTime::ZERO));
        self.scheduler
            .poller
            .wait(&mut EpollEventBuffer::new(), deadline)
            .unwrap();
    }

    /// Waits for the next schedule and returns its data.
    fn next_schedule(&mut self) -> Value {
        match self.run_until(|_, event| matches!(event, Some(SchedulerEvent::Scheduled { .. }))) {
            Some(SchedulerEvent::Scheduled { schedule, .. }) => schedule.data().clone().into(),
            _ => Value::Null,
        }
    }

    /// Returns the changes that `action` would cause, as JSON.
    fn preview(&self, action: Value) -> Result<String, String> {
        let mut preview = self.scheduler.preview(action, &self.state, self.now()).unwrap();
        loop {
            if let Some(result) = preview.poll(self.now()) {
                return result;
            }
            let deadline = Some(self.start + preview.deadline().duration_since(MonotonicTime::ZERO));
            self.scheduler
                .poller
                .wait(&mut EpollEventBuffer::new(), deadline)
                .unwrap();
        }
    }

    fn error(&self, name: &str) -> &str {
        let mut errors = self.scheduler.errors();
        errors
            .find(|(subject, _)| subject.name() == name)
            .map_or("", |(_, text)| text)
    }

    fn pid(&self) -> i32 {
        self.scheduler
            .loaded
            .as_ref()
            .map_or(0, SchedulerWorkerProcess::pid)
    }
}

#[test]
fn produces_schedules_from_inputs() {
    let mut daemon = SchedulerTestDaemon::new(
        "ran = 0
        return { scheduler = function(state)
            ran = ran + 1
            print('run', ran)
            local answers = {}
            for id, action in pairs(state.actions) do answers[id] = action.say end
            return { ran = ran, peers = state.partition, parents = #state.parents }, nil, answers
        end }",
    );
    let expected = json!({"ran": 1, "peers": {"reachable": 2, "known": 3}, "parents": 0});
    assert_eq!(daemon.next_schedule(), expected);
    assert_eq!(daemon.scheduler.log(), "run\t1\n");
    let process = daemon.pid();

    let now = daemon.now();
    let id = daemon
        .scheduler
        .submit_action(
            json!({"say": "yes"}),
            now,
            UnixTime::from_millis(1_900_000_000_000),
        )
        .unwrap();
    assert!(daemon.scheduler.actions().is_pending(id));
    let event = daemon.run_until(|_, event| event.is_some()).unwrap();
    let SchedulerEvent::Scheduled {
        schedule,
        responses: answers,
    } = event
    else {
        panic!("{event:?}")
    };
    assert_eq!(answers, BTreeMap::from([(id, Some(json!("yes")))]));
    assert_eq!(schedule.data()["ran"], 1, "a run sees nothing of the last one");
    assert_eq!(schedule.data()["parents"], 1);
    assert_eq!(schedule.stamp().timestamp, daemon.state.now);
    assert!(!daemon.scheduler.actions().is_pending(id));
    assert!(
        daemon.now().duration_since(now) < Duration::from_secs(2),
        "it ran at once"
    );
    assert_eq!(daemon.pid(), process, "the process is kept");

    daemon.state.peers.push(peer('4', "delta", true));
    let now = daemon.now();
    daemon.scheduler.peers_changed(now);
    assert_eq!(
        daemon.next_schedule()["peers"],
        json!({"reachable": 3, "known": 4})
    );
    assert!(
        daemon.scheduler.deadline() >= Some(now + timing::MIN_IDLE_INTERVAL),
        "nothing polls"
    );
    assert!(daemon.scheduler.step_down().is_empty());
    assert!(daemon.scheduler.loaded.is_none() && daemon.scheduler.deadline().is_none());
    assert!(!PathBuf::from(format!("/proc/{process}")).exists());
}

#[test]
fn follower_checks_that_scheduler_loads() {
    let mut daemon = SchedulerTestDaemon::new("return { scheduler = function() return {} end }");
    daemon.next_schedule();
    daemon.scheduler.step_down();
    let has_loaded = |s: &SchedulerRunner, _: Option<&SchedulerEvent>| {
        s.load_started && s.loading.is_none() && s.timing.reload_at().is_none()
    };
    daemon.write("scheduler/v1/main.lua", "return {");
    daemon.run_until(|scheduler, _| scheduler.has_load_failed());
    daemon.write(
        "scheduler/v1/main.lua",
        "return { scheduler = function() return {} end }",
    );
    daemon.run_until(|scheduler, _| !scheduler.has_load_failed());
    daemon.run_until(has_loaded);
    assert!(
        daemon.scheduler.loaded.is_none() && daemon.scheduler.deadline().is_none(),
        "no process waits"
    );
    let now = daemon.now();
    daemon.scheduler.peers_changed(now);
    assert_eq!(daemon.scheduler.deadline(), None);
    fs::remove_file(daemon.files.0.join("scheduler/v1/main.lua")).unwrap();
    daemon.run_until(|scheduler, _| scheduler.has_load_failed());
}

#[test]
fn runs_saved_input_standalone() {
    let daemon = SchedulerTestDaemon::new(
        "return { scheduler = function(state) print('hi') return { v = state.v } end }",
    );
    let run = |state| standalone::StandaloneScheduler::start(&daemon.scheduler.command, LIMITS)?.run(state);
    let report = run("{\"v\":[]}").unwrap();
    assert_eq!(json!(report.schedule), json!({"v": []}));
    assert_eq!(report.log, "hi\n");
    assert!(
        run("{")
            .unwrap()
            .error
            .unwrap()
            .starts_with("the scheduler input is not valid JSON")
    );
    daemon.write("scheduler/v1/main.lua", "x =");
    assert!(run("{}").unwrap_err().starts_with("scheduler/v1/main.lua:1: "));
}

#[test]
fn preview_reports_changes_without_applying_them() {
    let mut daemon = SchedulerTestDaemon::new(
        "return { scheduler = function(state)
            local size, answers = 1, {}
            for id, action in pairs(state.actions) do
                size = size + action
                answers[id] = 'fine'
            end
            print('size', size)
            return { changes = { 'size is ' .. size }, nodes = { alpha = { roles = { web = { size = size } } } } }, nil, answers
        end }",
    );
    daemon.next_schedule();
    let process = daemon.pid();
    let result: Value = serde_json::from_str(&daemon.preview(json!(2)).unwrap()).unwrap();
    let size = json!({"name": "size", "before": 1, "after": 3});
    let expected = json!({
        "changes": [{"node": "alpha", "role": "web", "what": "changed", "variables": [size]}],
        "notes": ["size is 3"],
        "answer": "fine",
        "log": "size\t3\n",
    });
    assert_eq!(result, expected);
    let error = daemon.preview(json!({})).unwrap_err();
    assert!(error.contains("main.lua:4"), "{error}");

    assert_eq!(daemon.scheduler.stats().failed, 0);
    assert_eq!(daemon.scheduler.actions().pending().count(), 0);
    let now = daemon.now();
    daemon.scheduler.peers_changed(now);
    assert_eq!(
        daemon.next_schedule()["nodes"]["alpha"]["roles"]["web"]["size"],
        1
    );
    assert_eq!(daemon.pid(), process);
}

#[test]
fn reloads_changed_files_and_reports_invalid_ones() {
    let mut daemon =
        SchedulerTestDaemon::new("return { scheduler = function(state) return { v = state.runtime } end }");
    assert_eq!(daemon.next_schedule(), json!({"v": {}}));
    fs::create_dir(daemon.files.0.join("runtime/shop")).unwrap();
    daemon.write("runtime/shop/v1.yaml", "image: shop.v1");
    daemon.write("runtime/shop/v2.yaml", "a: [");
    assert_eq!(
        daemon.next_schedule(),
        json!({"v": {"shop": {"v1": {"image": "shop.v1"}}}})
    );
    assert!(
        daemon.error("runtime").starts_with("runtime/shop/v2.yaml:"),
        "{}",
        daemon.error("runtime")
    );
    // Write a metadata file into a directory that was created after the daemon started. The scheduler must
    // detect the file.
    daemon.write("runtime/shop/v2.yaml", "2");
    assert_eq!(daemon.next_schedule()["v"]["shop"]["v2"], 2);
    assert_eq!(daemon.error("runtime"), "");

    daemon.write("scheduler/v1/main.lua", "return {");
    daemon.run_until(|scheduler, _| {
        scheduler
            .errors()
            .any(|(name, _)| name == FailingDaemonComponent::SchedulerLoad)
    });
    assert!(
        daemon
            .error("scheduler_load")
            .starts_with("scheduler/v1/main.lua:1: ")
    );
    daemon.write("runtime/shop/v3.yaml", "3");
    assert_eq!(
        daemon.next_schedule()["v"]["shop"]["v2"],
        2,
        "the old code goes on"
    );
    daemon.run_until(|scheduler, _| scheduler.input().is_some_and(|input| input.contains("\"v3\":3")));
    daemon.write(
        "scheduler/v1/main.lua",
        "return { scheduler = function() return { v = 'new' } end }",
    );
    daemon.run_until(
        |_, event| matches!(event, Some(SchedulerEvent::Scheduled { schedule, .. }) if schedule.data()["v"] == "new"),
    );
    assert_eq!(daemon.error("scheduler_load"), "");
}

#[test]
fn rejects_failing_action_and_completes_the_others() {
    let mut daemon = SchedulerTestDaemon::new(
        "return { scheduler = function(state)
            for id, action in pairs(state.actions) do
                if action == 'loop' then while true do pcall(function() while true do end end) end end
                if action == 'error' then error('boom') end
            end
            return {}
        end }",
    );
    daemon.next_schedule();
    let register = |daemon: &mut SchedulerTestDaemon, action: &str, time| {
        let now = daemon.now();
        daemon
            .scheduler
            .submit_action(action.into(), now, UnixTime::from_millis(time))
            .unwrap()
    };
    for id in 1..=3 {
        register(&mut daemon, if id == 2 { "error" } else { "fine" }, id);
    }
    let event = daemon.run_until(|_, event| matches!(event, Some(SchedulerEvent::ActionRejected(_))));
    let Some(SchedulerEvent::ActionRejected(rejected)) = event else {
        panic!("{event:?}")
    };
    assert_eq!(rejected.id, 2);
    assert!(
        rejected.error.starts_with("scheduler/v1/main.lua:4: boom"),
        "{}",
        rejected.error
    );
    daemon.run_until(|scheduler, _| scheduler.actions().pending().count() == 0);
    assert_eq!(daemon.error("scheduler"), "");

    // For the action `loop`, the Lua code catches the interpreter's timeout error and keeps running, so the
    // daemon has to kill the worker.
    register(&mut daemon, "loop", 10);
    register(&mut daemon, "fine", 11);
    let event = daemon.run_until(|_, event| matches!(event, Some(SchedulerEvent::ActionRejected(_))));
    let Some(SchedulerEvent::ActionRejected(rejected)) = event else {
        panic!("{event:?}")
    };
    assert_eq!(
        rejected.error,
        "the scheduler timed out after 4 s and was killed; check it for an infinite loop"
    );
    daemon.run_until(|scheduler, _| scheduler.actions().pending().count() == 0);
    assert_eq!(daemon.scheduler.actions().rejected().count(), 2);
}

#[test]
fn crashed_worker_is_replaced_for_next_run() {
    let mut daemon = SchedulerTestDaemon::new("return { scheduler = function() return {} end }");
    daemon.next_schedule();
    let first = daemon.pid();
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(first),
        nix::sys::signal::Signal::SIGKILL,
    )
    .unwrap();
    let now = daemon.now();
    daemon.scheduler.peers_changed(now);
    daemon.next_schedule();
    assert_ne!(daemon.pid(), first);
}

/// Checks that scheduling is deterministic across processes. The test scheduler exercises every source of
/// nondeterminism: string conversion, floating point, iteration order and random numbers.
#[test]
fn equal_states_give_equal_schedules_in_every_process() {
    let main = "
        local set = {}
        for i = 1, 2000 do set['key' .. i * 7919 % 2003] = i end
        local function list(t) local l = {} for k, v in pairs(t) do l[#l + 1] = tostring(k) .. '=' .. tostring(v) end return l end
        return { scheduler = function(state)
            local objects, ties = {}, {}
            for i = 1, 50 do objects[{ name = 'n' .. i }] = i end
            for i = 1, 500 do ties[i] = { i % 3, i } end
            table.sort(ties, function(a, b) return a[1] < b[1] end)
            local sum = 0.0
            for i = 1, 1000 do sum = sum + math.sin(i) ^ 3 + math.exp(i / 100) + math.random() end
            return { set = list(set), objects = list(objects), ties = ties, sum = sum, first = next(set),
                     texts = { tostring(list), tostring(print), ('%s'):format({}) }, state = list(state.peers) }
        end }";
    let mut hashes: Vec<String> = Vec::new();
    // Each worker process has its own memory addresses and hash seeds. A large `PADDING` environment variable
    // also shifts the memory layout.
    for padding in ["", "x", &"x".repeat(100_000)] {
        let mut daemon = SchedulerTestDaemon::with_env(main, &[("PADDING", padding)]);
        daemon.next_schedule();
        hashes.push(
            daemon
                .scheduler
                .status
                .schedule
                .as_ref()
                .unwrap()
                .stamp()
                .hash
                .clone(),
        );
    }
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
}

/// Checks that the scheduler worker process computes `math.exp` without the CPU's fused multiply-add
/// instructions. With those instructions, the last digits of the result would differ (`…789e28`).
#[cfg(all(target_arch = "x86_64", target_env = "gnu"))]
#[test]
fn math_functions_do_not_depend_on_cpu_features() {
    let main = "return { scheduler = function() return { exp = math.exp(177 * 0.37) } end }";
    let worker_command = SchedulerWorkerCommand::current_exe(std::path::Path::new("/"), LIMITS);
    let (name, value) = &worker_command.env[0];
    let env = [(name.to_str().unwrap(), value.to_str().unwrap())];
    assert_eq!(
        SchedulerTestDaemon::with_env(main, &env).next_schedule(),
        json!({"exp": 2.7665952046788904e28})
    );
}
