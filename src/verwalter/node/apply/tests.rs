//! Tests of applying schedules, with a fake `verwalter_render` that records its invocations.
//!
//! A role is never skipped, applied twice concurrently, or blocked by another role's failure.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use sys::poller::EpollEventBuffer;
use sys::testing::TestTempDir;
use sys::time::UnixTime;

use super::*;

const FAKE_RENDERER: &str = r#"#!/bin/sh
cd "${0%/*}"
cat > "$$"
role=$(sed 's/.*"role":"\([a-z]*\)".*/\1/' "$$")
echo "$role $*" >> calls
mv "$$" "input.$role"
[ -f "hang.$role" ] && sleep 60
[ -f "report.$role" ] && cat "report.$role"
[ -f "fail.$role" ] && { echo "broken: $role" >&2; exit "$(cat "fail.$role")"; }
exit 0
"#;

struct ScheduleApplierTestNode {
    temp: TestTempDir,
    poller: EpollPoller,
    applier: ScheduleApplier,
    /// Offset that is added to the clock, so that tests do not have to wait for retries.
    clock_offset: Duration,
}

fn settings(dir: &Path) -> ScheduleApplierSettings {
    let mut settings =
        ScheduleApplierSettings::new("h", dir.join("conf"), dir.join("log"), dir.join("store"));
    settings.program = RendererLaunchMethod::Other(dir.join("renderer"));
    settings
}

impl ScheduleApplierTestNode {
    fn new() -> ScheduleApplierTestNode {
        let t = TestTempDir::new();
        for dir in ["conf/templates/web/v1", "log", "store"] {
            fs::create_dir_all(t.0.join(dir)).unwrap();
        }
        fs::write(t.0.join("renderer"), FAKE_RENDERER).unwrap();
        fs::set_permissions(t.0.join("renderer"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(t.0.join("conf/templates/web/v1/a.trm"), "x").unwrap();
        let poller = EpollPoller::new().unwrap();
        let applier = ScheduleApplier::new(settings(&t.0), &poller, 5).unwrap();
        ScheduleApplierTestNode {
            temp: t,
            poller,
            applier,
            clock_offset: Duration::ZERO,
        }
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::now() + self.clock_offset
    }

    fn set_schedule(&mut self, version: &str, roles: Value) {
        let data = json!({"changes": ["web: new", 5], "x": version, "nodes": {"h": {"roles": roles}}});
        let Value::Object(data) = data else { panic!() };
        let origin = "0123456789abcdef0123456789abcdef".parse().unwrap();
        self.applier.set_schedule(
            Rc::new(ClusterSchedule::new(data, UnixTime::from_millis(5), origin)),
            None,
            self.now(),
        );
    }

    /// Runs the daemon's event loop until no render is running or due.
    fn run(&mut self) {
        let end = MonotonicTime::now() + Duration::from_secs(20);
        let mut events = EpollEventBuffer::new();
        loop {
            self.applier.advance(self.now());
            if self.applier.tasks.is_empty() {
                return;
            }
            assert!(
                MonotonicTime::now() < end,
                "{:?}",
                self.applier.status(self.now())
            );
            let deadline = self.applier.deadline(self.now()).unwrap() - self.clock_offset;
            self.poller.wait(&mut events, Some(deadline.min(end))).unwrap();
        }
    }

    /// Returns the names of the roles (applications) that were rendered since the last call. The name of a
    /// removed role has the prefix `-`.
    fn take_calls(&self) -> Vec<String> {
        let text = fs::read_to_string(self.temp.0.join("calls")).unwrap_or_default();
        let _ = fs::remove_file(self.temp.0.join("calls"));
        let call = |line: &str| {
            let sign = if line.contains(" --remove") { "-" } else { "" };
            format!("{sign}{}", line.split(' ').next().unwrap())
        };
        let mut calls: Vec<String> = text.lines().map(call).collect();
        calls.sort();
        calls
    }

    fn states(&self) -> Vec<(String, RoleRenderPhase)> {
        let status = self.applier.status(self.now());
        status.into_iter().map(|r| (r.role, r.state)).collect()
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.temp.0.join(name)).unwrap()
    }
}

#[test]
fn renders_only_changed_roles() {
    let mut m = ScheduleApplierTestNode::new();
    let roles = |n: u32| {
        json!({
            "web": {"template": "web/v1", "n": n, "timestamp": n},
            "db": {"template": "none", "timestamp": n},
        })
    };
    m.set_schedule("1", roles(1));
    m.run();
    assert_eq!(m.take_calls(), ["db", "web"]);
    let input: Value = serde_json::from_str(&m.file("input.web")).unwrap();
    assert_eq!(input["full_schedule"]["x"], "1");
    assert_eq!(
        (&input["n"], &input["verwalter_version"]),
        (&json!(1), &json!(VERSION))
    );
    assert_eq!(input["deployment_id"].as_str().unwrap().len(), 24);
    m.set_schedule("2", roles(2));
    m.run();
    assert_eq!(m.take_calls(), ["web"]);
    // A role whose template uses the full schedule is rendered whenever the schedule changes.
    fs::write(
        m.temp.0.join("conf/templates/web/v1/a.trm"),
        "{{ full_schedule.x }}",
    )
    .unwrap();
    m.applier.rescan(m.now());
    m.run();
    assert_eq!(m.take_calls(), ["web"]);
    m.set_schedule("3", roles(2));
    m.run();
    assert_eq!(m.take_calls(), ["web"]);
    m.set_schedule("3", roles(2));
    m.run();
    assert_eq!(m.take_calls(), [""; 0]);
    m.applier.force_render_all(m.now());
    m.run();
    assert_eq!(m.take_calls(), ["db", "web"]);
    assert_eq!(
        m.states(),
        [
            ("db".into(), RoleRenderPhase::Applied),
            ("web".into(), RoleRenderPhase::Applied)
        ]
    );
}

#[test]
fn detects_template_changes_after_debounce() {
    let mut m = ScheduleApplierTestNode::new();
    m.set_schedule(
        "1",
        json!({"web": {"template": "web/v1"}, "db": {"template": "db/v1"}, "bad": {"template": "../x"}}),
    );
    m.run();
    assert_eq!(m.take_calls(), ["bad", "db", "web"]);
    assert_eq!(m.applier.deadline(m.now()), None);
    let mut change = |path: &str, role: &str| {
        let path = m.temp.0.join("conf/templates").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{role} {:?}", m.clock_offset)).unwrap();
        let mut events = EpollEventBuffer::new();
        m.poller
            .wait(&mut events, Some(MonotonicTime::now() + Duration::from_secs(5)))
            .unwrap();
        assert!(events.iter().any(|event| event.token == 5), "{role}");
        m.run();
        assert_eq!(m.take_calls(), [""; 0], "not yet");
        assert!(m.applier.deadline(m.now()).is_some());
        m.clock_offset += Duration::from_secs(1);
        m.run();
        assert_eq!(m.take_calls(), [role]);
        assert_eq!(m.applier.deadline(m.now()), None);
    };
    change("web/v1/a.trm", "web");
    change("web/v1/deep/er/b.trm", "web");
    change("web/v1/deep/er/b.trm", "web");
    change("db/v1/a.trm", "db");
}

#[test]
fn removes_unscheduled_roles_even_after_restart() {
    let mut m = ScheduleApplierTestNode::new();
    m.set_schedule("1", json!({"web": {"a": [1]}, "db": {}, "mail": {}}));
    m.run();
    assert_eq!(m.take_calls(), ["db", "mail", "web"]);
    m.set_schedule("2", json!({"web": {"a": [1]}, "db": {}}));
    m.run();
    assert_eq!(m.take_calls(), ["-mail"]);
    m.applier = ScheduleApplier::new(settings(&m.temp.0), &m.poller, 5).unwrap();
    m.run();
    assert_eq!(m.take_calls(), [""; 0], "nothing happens without a schedule");
    assert_eq!(
        m.states(),
        [
            ("db".into(), RoleRenderPhase::Waiting),
            ("web".into(), RoleRenderPhase::Waiting)
        ]
    );
    fs::write(m.temp.0.join("fail.web"), "20").unwrap();
    m.set_schedule("3", json!({"db": {}}));
    m.run();
    assert_eq!(m.take_calls(), ["-web", "db"]);
    let input: Value = serde_json::from_str(&m.file("input.web")).unwrap();
    assert_eq!(input["a"], json!([1]), "with its last variables");
    let status = m.applier.status(m.now()).pop().unwrap();
    assert!(
        status.is_leaving && status.error.unwrap().contains("remove "),
        "the way out is named"
    );
    fs::remove_file(m.temp.0.join("fail.web")).unwrap();
    m.clock_offset += Duration::from_secs(5);
    m.run();
    assert_eq!(m.states(), [("db".into(), RoleRenderPhase::Applied)]);
    assert_eq!(m.applier.records.roles().unwrap(), ["db"]);
}

#[test]
fn retries_failed_roles_without_blocking_others() {
    let mut m = ScheduleApplierTestNode::new();
    fs::write(m.temp.0.join("fail.web"), "10").unwrap();
    m.set_schedule("1", json!({"web": {}, "db": {}, "a/b": {}}));
    m.run();
    assert_eq!(m.take_calls(), ["db", "web"]);
    assert_eq!(m.applier.failed().collect::<Vec<_>>(), ["a/b", "web"]);
    let status = m.applier.status(m.now()).pop().unwrap();
    let error = status.error.unwrap();
    assert!(
        error.starts_with("exit code 10, ") && error.ends_with(": broken: web"),
        "{error}"
    );
    assert!(status.retry_at.unwrap() >= status.since + Duration::from_secs(5));
    assert_eq!(
        m.applier.records.roles().unwrap(),
        ["db"],
        "nothing was changed for the others"
    );
    fs::remove_file(m.temp.0.join("fail.web")).unwrap();
    m.clock_offset += Duration::from_secs(5);
    m.run();
    assert_eq!(m.applier.failed().collect::<Vec<_>>(), ["a/b"]);
    m.set_schedule("2", json!({}));
    m.run();
    assert_eq!(m.take_calls(), ["-db", "-web", "web"]);
    assert!(m.applier.status(m.now()).is_empty());
}

#[test]
fn kills_renderer_that_exceeds_time_limit() {
    let mut m = ScheduleApplierTestNode::new();
    fs::write(m.temp.0.join("hang.web"), "").unwrap();
    m.set_schedule("1", json!({"web": {}, "db": {}}));
    m.applier.advance(MonotonicTime::now());
    let later = MonotonicTime::now() + m.applier.settings.time_limit + Duration::from_millis(5_001);
    m.applier.advance(later);
    // SIGTERM kills the shell. The second signal goes to the process group and kills the shell's child.
    m.applier
        .tasks
        .values_mut()
        .for_each(|task| task.process.terminate());
    m.run();
    let failed: Vec<_> = m.applier.failed().collect();
    assert!(failed.contains(&"web"), "{failed:?}");
    let status = m.applier.status(m.now()).pop().unwrap();
    assert!(status.error.unwrap().starts_with("killed by SIG"));
}

#[test]
fn logs_deployments_with_index_records() {
    let mut m = ScheduleApplierTestNode::new();
    m.set_schedule("1", json!({"web": {"n": 1}}));
    let hash = m.applier.target.as_ref().unwrap().schedule.stamp().hash.clone();
    m.run();
    let index = m.file("log/.index/latest");
    let records: Vec<Value> = index.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    let markers: Vec<&str> = records.iter().map(|r| r[3].as_str().unwrap()).collect();
    let expected = [
        "DeploymentStart",
        "DeploymentChanges",
        "RoleStart",
        "RoleFinish",
        "DeploymentFinish",
    ];
    assert_eq!(markers, expected);
    assert!(records.iter().all(|r| r[1] == records[0][1]), "{index}");
    assert!(
        m.file("log/.global/latest")
            .contains(&format!("\nschedule-hash: {hash}\n"))
    );
    assert!(
        m.file("log/.changes/latest")
            .ends_with(&format!(": {}: web: new\n", &hash[..8]))
    );
    assert!(
        m.file("log/web/latest")
            .contains("Template variables: {\"deployment_id\":")
    );
}

#[test]
fn index_record_points_to_failure_in_role_log() {
    let mut m = ScheduleApplierTestNode::new();
    fs::write(m.temp.0.join("fail.web"), "10").unwrap();
    m.set_schedule("1", json!({"web": {}, "db": {}}));
    m.run();
    let index = m.file("log/.index/latest");
    let records = index.lines().map(|l| serde_json::from_str(l).unwrap());
    let failures: Vec<Value> = records.filter(|r: &Value| r[3] == "RoleError").collect();
    assert_eq!(failures.len(), 1, "{index}");
    let location = &failures[0][2]["fields"];
    assert_eq!(location[0], "web");
    let log = m.file("log/web/latest");
    let mut lines = log[location[2].as_u64().unwrap() as usize..].lines();
    assert!(lines.next().unwrap().contains("web: RoleError"));
    assert!(lines.next().unwrap().starts_with("ERROR: role \"web\""));
}

#[test]
fn reports_drift_and_corrects_it_where_configured() {
    let mut m = ScheduleApplierTestNode::new();
    let mut files = Vec::new();
    for (role, corrects) in [("web", false), ("db", true)] {
        let path = m.temp.0.join(format!("target.{role}"));
        fs::write(&path, "written").unwrap();
        let mut written = crate::render::report::RenderedFileFingerprint::new(&path)
            .read_current_state()
            .unwrap();
        written.correct_drift = corrects;
        fs::write(
            m.temp.0.join(format!("report.{role}")),
            json!([written]).to_string(),
        )
        .unwrap();
        files.push(path);
    }
    m.set_schedule("1", json!({"web": {}, "db": {}}));
    m.run();
    assert_eq!(m.take_calls(), ["db", "web"]);
    m.clock_offset += Duration::from_secs(60);
    m.run();
    assert_eq!(m.take_calls(), [""; 0]);
    files.iter().for_each(|file| fs::write(file, "by hand").unwrap());
    let drift = |m: &ScheduleApplierTestNode| -> Vec<usize> {
        let status = m.applier.status(m.now());
        status.iter().map(|role| role.drift.len()).collect()
    };
    assert_eq!(drift(&m), [0, 0]);
    m.clock_offset += Duration::from_secs(60);
    m.applier.advance(m.now());
    assert_eq!(drift(&m), [0, 1], "the one is being rendered, the other is shown");
    m.run();
    assert_eq!(m.take_calls(), ["db"]);
    m.applier.render("web", m.now()).unwrap();
    m.run();
    assert_eq!((m.take_calls(), drift(&m)), (vec!["web".to_string()], vec![0, 0]));
}

#[test]
fn restored_state_stays_until_the_role_changes() {
    let mut m = ScheduleApplierTestNode::new();
    let image = |m: &mut ScheduleApplierTestNode| {
        m.run();
        let input: Value = serde_json::from_str(&m.file("input.web")).unwrap();
        input["image"].as_u64().unwrap()
    };
    let roles = |n: u32| json!({"web": {"template": "web/v1", "image": n}});
    m.set_schedule("1", roles(1));
    assert_eq!(image(&mut m), 1);
    assert!(
        m.applier
            .restore_previous("web", m.now())
            .unwrap_err()
            .contains("no earlier state")
    );
    assert!(
        m.applier
            .restore_previous("db", m.now())
            .unwrap_err()
            .contains("role \"db\" is not scheduled")
    );
    // A failed render is not recorded as a state that can be restored.
    fs::write(m.temp.0.join("fail.web"), "20").unwrap();
    m.set_schedule("2", roles(2));
    assert_eq!(image(&mut m), 2);
    fs::remove_file(m.temp.0.join("fail.web")).unwrap();
    m.applier.restore_previous("web", m.now()).unwrap();
    assert_eq!(image(&mut m), 1);
    assert!(m.applier.status(m.now())[0].is_held && m.applier.is_settled());
    // The earlier state that the operator has restored stays active after unrelated schedule changes and
    // after a restart of the daemon.
    m.set_schedule("3", roles(2));
    assert_eq!(image(&mut m), 1);
    m.applier = ScheduleApplier::new(settings(&m.temp.0), &m.poller, 5).unwrap();
    m.set_schedule("3", roles(2));
    assert_eq!(image(&mut m), 1);
    m.set_schedule("4", roles(3));
    assert_eq!(image(&mut m), 3);
    assert!(!m.applier.status(m.now())[0].is_held);
    // Restore the earlier state of the role (application) once more, then return to the state that the
    // schedule defines.
    m.applier.restore_previous("web", m.now()).unwrap();
    assert_eq!(image(&mut m), 1);
    m.applier.render("web", m.now()).unwrap();
    assert_eq!(image(&mut m), 3);
    assert!(!m.applier.status(m.now())[0].is_held);
}

#[test]
fn passes_unfinished_flag_after_failed_render() {
    let mut m = ScheduleApplierTestNode::new();
    fs::write(m.temp.0.join("fail.web"), "20").unwrap();
    m.set_schedule("1", json!({"web": {}}));
    m.run();
    assert!(!m.file("calls").contains("--unfinished"));
    fs::remove_file(m.temp.0.join("fail.web")).unwrap();
    m.applier = ScheduleApplier::new(settings(&m.temp.0), &m.poller, 5).unwrap();
    m.set_schedule("1", json!({"web": {}}));
    m.run();
    assert!(m.file("calls").contains("--unfinished"));
    m.take_calls();
    m.applier.force_render_all(m.now());
    m.run();
    assert!(!m.file("calls").contains("--unfinished"));
}
