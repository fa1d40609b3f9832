//! Tests of applying schedules, with a fake `verwalter_render` that records its invocations.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::json;

use super::*;
use crate::sys::fs::tests::Temp;
use crate::sys::monotonic::millis;
use crate::sys::poller::Events;

const RENDERER: &str = r#"#!/bin/sh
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

struct Machine {
    t: Temp,
    poller: Poller,
    apply: Apply,
    /// Offset that is added to the clock, so that tests do not have to wait for retries.
    later: u64,
}

fn settings(dir: &Path) -> Settings {
    let mut settings = Settings::new("h", dir.join("conf"), dir.join("log"), dir.join("store"));
    settings.program = Program::Other(dir.join("renderer"));
    settings
}

impl Machine {
    fn new() -> Machine {
        let t = Temp::new();
        for folder in ["conf/templates/web/v1", "log", "store"] {
            fs::create_dir_all(t.0.join(folder)).unwrap();
        }
        fs::write(t.0.join("renderer"), RENDERER).unwrap();
        fs::set_permissions(t.0.join("renderer"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(t.0.join("conf/templates/web/v1/a.trm"), "x").unwrap();
        let poller = Poller::new().unwrap();
        let apply = Apply::new(settings(&t.0), &poller, 5).unwrap();
        Machine {
            t,
            poller,
            apply,
            later: 0,
        }
    }

    fn now(&self) -> u64 {
        millis() + self.later
    }

    fn adopt(&mut self, version: &str, roles: Value) {
        let data = json!({"changes": ["web: new", 5], "x": version, "nodes": {"h": {"roles": roles}}});
        let Value::Object(data) = data else { panic!() };
        let origin = "0123456789abcdef0123456789abcdef".parse().unwrap();
        self.apply
            .adopt(Rc::new(Schedule::new(data, 5, origin)), None, self.now());
    }

    /// Runs the daemon's event loop until no render is running or due.
    fn run(&mut self) {
        let end = millis() + 20_000;
        let mut events = Events::new();
        loop {
            self.apply.advance(self.now());
            if self.apply.tasks.is_empty() {
                return;
            }
            assert!(millis() < end, "{:?}", self.apply.status(self.now()));
            let deadline = self.apply.deadline(self.now()).unwrap() - self.later;
            self.poller.wait(&mut events, Some(deadline.min(end))).unwrap();
        }
    }

    /// Returns the roles that were rendered since the last call. A `-` prefix marks a removal.
    fn calls(&self) -> Vec<String> {
        let text = fs::read_to_string(self.t.0.join("calls")).unwrap_or_default();
        let _ = fs::remove_file(self.t.0.join("calls"));
        let call = |line: &str| {
            let sign = if line.contains(" --remove") { "-" } else { "" };
            format!("{sign}{}", line.split(' ').next().unwrap())
        };
        let mut calls: Vec<String> = text.lines().map(call).collect();
        calls.sort();
        calls
    }

    fn states(&self) -> Vec<(String, State)> {
        let status = self.apply.status(self.now());
        status.into_iter().map(|r| (r.role, r.state)).collect()
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.t.0.join(name)).unwrap()
    }
}

#[test]
fn only_what_changed_is_rendered() {
    let mut m = Machine::new();
    let roles = |n: u32| {
        json!({
            "web": {"template": "web/v1", "n": n, "timestamp": n},
            "db": {"template": "none", "timestamp": n},
        })
    };
    m.adopt("1", roles(1));
    m.run();
    assert_eq!(m.calls(), ["db", "web"]);
    let input: Value = serde_json::from_str(&m.file("input.web")).unwrap();
    assert_eq!(input["full_schedule"]["x"], "1");
    assert_eq!(
        (&input["n"], &input["verwalter_version"]),
        (&json!(1), &json!(VERSION))
    );
    assert_eq!(input["deployment_id"].as_str().unwrap().len(), 24);
    m.adopt("2", roles(2));
    m.run();
    assert_eq!(m.calls(), ["web"]);
    // A role whose template uses the full schedule is rendered whenever the schedule changes.
    fs::write(m.t.0.join("conf/templates/web/v1/a.trm"), "{{ full_schedule.x }}").unwrap();
    m.apply.look_again(m.now());
    m.run();
    assert_eq!(m.calls(), ["web"]);
    m.adopt("3", roles(2));
    m.run();
    assert_eq!(m.calls(), ["web"]);
    m.adopt("3", roles(2));
    m.run();
    assert_eq!(m.calls(), [""; 0]);
    m.apply.force(m.now());
    m.run();
    assert_eq!(m.calls(), ["db", "web"]);
    assert_eq!(
        m.states(),
        [("db".into(), State::Applied), ("web".into(), State::Applied)]
    );
}

#[test]
fn changed_templates_are_noticed_once_nothing_changes_any_more() {
    let mut m = Machine::new();
    m.adopt(
        "1",
        json!({"web": {"template": "web/v1"}, "db": {"template": "db/v1"}, "bad": {"template": "../x"}}),
    );
    m.run();
    assert_eq!(m.calls(), ["bad", "db", "web"]);
    assert_eq!(m.apply.deadline(m.now()), None);
    let mut change = |path: &str, role: &str| {
        let path = m.t.0.join("conf/templates").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{role} {}", m.later)).unwrap();
        let mut events = Events::new();
        m.poller.wait(&mut events, Some(millis() + 5_000)).unwrap();
        assert!(events.iter().any(|event| event.token == 5), "{role}");
        m.run();
        assert_eq!(m.calls(), [""; 0], "not yet");
        assert!(m.apply.deadline(m.now()).is_some());
        m.later += 1_000;
        m.run();
        assert_eq!(m.calls(), [role]);
        assert_eq!(m.apply.deadline(m.now()), None);
    };
    change("web/v1/a.trm", "web");
    change("web/v1/deep/er/b.trm", "web");
    change("web/v1/deep/er/b.trm", "web");
    change("db/v1/a.trm", "db");
}

#[test]
fn roles_that_disappear_are_removed_also_after_a_restart() {
    let mut m = Machine::new();
    m.adopt("1", json!({"web": {"a": [1]}, "db": {}, "mail": {}}));
    m.run();
    assert_eq!(m.calls(), ["db", "mail", "web"]);
    m.adopt("2", json!({"web": {"a": [1]}, "db": {}}));
    m.run();
    assert_eq!(m.calls(), ["-mail"]);
    m.apply = Apply::new(settings(&m.t.0), &m.poller, 5).unwrap();
    m.run();
    assert_eq!(m.calls(), [""; 0], "nothing happens without a schedule");
    assert_eq!(
        m.states(),
        [("db".into(), State::Waiting), ("web".into(), State::Waiting)]
    );
    fs::write(m.t.0.join("fail.web"), "20").unwrap();
    m.adopt("3", json!({"db": {}}));
    m.run();
    assert_eq!(m.calls(), ["-web", "db"]);
    let input: Value = serde_json::from_str(&m.file("input.web")).unwrap();
    assert_eq!(input["a"], json!([1]), "with its last variables");
    let status = m.apply.status(m.now()).pop().unwrap();
    assert!(
        status.is_leaving && status.error.unwrap().contains("remove "),
        "the way out is named"
    );
    fs::remove_file(m.t.0.join("fail.web")).unwrap();
    m.later += 5_000;
    m.run();
    assert_eq!(m.states(), [("db".into(), State::Applied)]);
    assert_eq!(m.apply.memory.roles().unwrap(), ["db"]);
}

#[test]
fn failures_are_repeated_and_block_nobody() {
    let mut m = Machine::new();
    fs::write(m.t.0.join("fail.web"), "10").unwrap();
    m.adopt("1", json!({"web": {}, "db": {}, "a/b": {}}));
    m.run();
    assert_eq!(m.calls(), ["db", "web"]);
    assert_eq!(m.apply.failed().collect::<Vec<_>>(), ["a/b", "web"]);
    let status = m.apply.status(m.now()).pop().unwrap();
    let error = status.error.unwrap();
    assert!(
        error.starts_with("exit code 10, ") && error.ends_with(": broken: web"),
        "{error}"
    );
    assert!(status.retry_at.unwrap() >= status.since + 5_000);
    assert_eq!(
        m.apply.memory.roles().unwrap(),
        ["db"],
        "nothing was changed for the others"
    );
    fs::remove_file(m.t.0.join("fail.web")).unwrap();
    m.later += 5_000;
    m.run();
    assert_eq!(m.apply.failed().collect::<Vec<_>>(), ["a/b"]);
    m.adopt("2", json!({}));
    m.run();
    assert_eq!(m.calls(), ["-db", "-web", "web"]);
    assert!(m.apply.status(m.now()).is_empty());
}

#[test]
fn one_that_takes_too_long_is_ended() {
    let mut m = Machine::new();
    fs::write(m.t.0.join("hang.web"), "").unwrap();
    m.adopt("1", json!({"web": {}, "db": {}}));
    m.apply.advance(millis());
    let later = millis() + m.apply.settings.limit + 5_001;
    m.apply.advance(later);
    // SIGTERM kills the shell. The second signal goes to the process group and kills the shell's child.
    m.apply.tasks.values_mut().for_each(|task| task.work.end());
    m.run();
    let failed: Vec<_> = m.apply.failed().collect();
    assert!(failed.contains(&"web"), "{failed:?}");
    let status = m.apply.status(m.now()).pop().unwrap();
    assert!(status.error.unwrap().starts_with("killed by SIG"));
}

#[test]
fn deployments_are_in_the_logs_with_their_records() {
    let mut m = Machine::new();
    m.adopt("1", json!({"web": {"n": 1}}));
    let hash = m.apply.order.as_ref().unwrap().schedule.stamp().hash.clone();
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
    assert!(m
        .file("log/.global/latest")
        .contains(&format!("\nschedule-hash: {hash}\n")));
    assert!(m
        .file("log/.changes/latest")
        .ends_with(&format!(": {}: web: new\n", &hash[..8])));
    assert!(m
        .file("log/web/latest")
        .contains("Template variables: {\"deployment_id\":"));
}

#[test]
fn a_failure_is_found_by_its_record() {
    let mut m = Machine::new();
    fs::write(m.t.0.join("fail.web"), "10").unwrap();
    m.adopt("1", json!({"web": {}, "db": {}}));
    m.run();
    let index = m.file("log/.index/latest");
    let records = index.lines().map(|l| serde_json::from_str(l).unwrap());
    let failures: Vec<Value> = records.filter(|r: &Value| r[3] == "RoleError").collect();
    assert_eq!(failures.len(), 1, "{index}");
    let place = &failures[0][2]["fields"];
    assert_eq!(place[0], "web");
    let log = m.file("log/web/latest");
    let mut lines = log[place[2].as_u64().unwrap() as usize..].lines();
    assert!(lines.next().unwrap().contains("web: RoleError"));
    assert!(lines.next().unwrap().starts_with("ERROR: role \"web\""));
}

#[test]
fn files_that_others_change_are_shown_and_set_right_where_that_is_wanted() {
    let mut m = Machine::new();
    let mut files = Vec::new();
    for (role, corrects) in [("web", false), ("db", true)] {
        let path = m.t.0.join(format!("target.{role}"));
        fs::write(&path, "written").unwrap();
        let mut written = super::super::render::report::Written::new(&path).now().unwrap();
        written.corrects = corrects;
        fs::write(m.t.0.join(format!("report.{role}")), json!([written]).to_string()).unwrap();
        files.push(path);
    }
    m.adopt("1", json!({"web": {}, "db": {}}));
    m.run();
    assert_eq!(m.calls(), ["db", "web"]);
    m.later += 60_000;
    m.run();
    assert_eq!(m.calls(), [""; 0]);
    files.iter().for_each(|file| fs::write(file, "by hand").unwrap());
    let drift = |m: &Machine| -> Vec<usize> {
        let status = m.apply.status(m.now());
        status.iter().map(|role| role.drift.len()).collect()
    };
    assert_eq!(drift(&m), [0, 0]);
    m.later += 60_000;
    m.apply.advance(m.now());
    assert_eq!(drift(&m), [0, 1], "the one is being rendered, the other is shown");
    m.run();
    assert_eq!(m.calls(), ["db"]);
    m.apply.render("web", m.now()).unwrap();
    m.run();
    assert_eq!((m.calls(), drift(&m)), (vec!["web".to_string()], vec![0, 0]));
}

#[test]
fn an_earlier_state_is_put_back_and_holds_until_there_is_a_newer_one() {
    let mut m = Machine::new();
    let image = |m: &mut Machine| {
        m.run();
        let input: Value = serde_json::from_str(&m.file("input.web")).unwrap();
        input["image"].as_u64().unwrap()
    };
    let roles = |n: u32| json!({"web": {"template": "web/v1", "image": n}});
    m.adopt("1", roles(1));
    assert_eq!(image(&mut m), 1);
    assert!(m
        .apply
        .put_back("web", m.now())
        .unwrap_err()
        .contains("no earlier state"));
    assert!(m
        .apply
        .put_back("db", m.now())
        .unwrap_err()
        .contains("role \"db\" is not scheduled"));
    // A failed render is not recorded as a state that can be restored.
    fs::write(m.t.0.join("fail.web"), "20").unwrap();
    m.adopt("2", roles(2));
    assert_eq!(image(&mut m), 2);
    fs::remove_file(m.t.0.join("fail.web")).unwrap();
    m.apply.put_back("web", m.now()).unwrap();
    assert_eq!(image(&mut m), 1);
    assert!(m.apply.status(m.now())[0].is_held && m.apply.is_settled());
    // The restored state survives unrelated schedule changes and a restart.
    m.adopt("3", roles(2));
    assert_eq!(image(&mut m), 1);
    m.apply = Apply::new(settings(&m.t.0), &m.poller, 5).unwrap();
    m.adopt("3", roles(2));
    assert_eq!(image(&mut m), 1);
    m.adopt("4", roles(3));
    assert_eq!(image(&mut m), 3);
    assert!(!m.apply.status(m.now())[0].is_held);
    // Restore again, then return to the scheduled state.
    m.apply.put_back("web", m.now()).unwrap();
    assert_eq!(image(&mut m), 1);
    m.apply.render("web", m.now()).unwrap();
    assert_eq!(image(&mut m), 3);
    assert!(!m.apply.status(m.now())[0].is_held);
}

#[test]
fn a_rendering_is_told_that_the_last_one_did_not_finish() {
    let mut m = Machine::new();
    fs::write(m.t.0.join("fail.web"), "20").unwrap();
    m.adopt("1", json!({"web": {}}));
    m.run();
    assert!(!m.file("calls").contains("--unfinished"));
    fs::remove_file(m.t.0.join("fail.web")).unwrap();
    m.apply = Apply::new(settings(&m.t.0), &m.poller, 5).unwrap();
    m.adopt("1", json!({"web": {}}));
    m.run();
    assert!(m.file("calls").contains("--unfinished"));
    m.calls();
    m.apply.force(m.now());
    m.run();
    assert!(!m.file("calls").contains("--unfinished"));
}
