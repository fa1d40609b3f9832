//! Builds the releases that the tests upload.

use common::application::process::RULES_VARIABLE;
use serde_json::{Value, json};
use verwalter_model::distribution::version::RELEASE_MARKER;

use crate::releases::input::UploadedRelease;

#[derive(Clone)]
pub struct TestRelease(Value);

/// Returns a typical application. `code` is part of the name of every image except that of the database.
pub fn shop(code: impl std::fmt::Display) -> TestRelease {
    let (image, volumes) = (|name: &str| format!("{name}.{code}"), json!({"/data": "db"}));
    TestRelease(json!({"processes": {
        "db": {"image": "db.1", "instances": 1, "has_volume": true, "volumes": volumes, "stops_first": true},
        "migrate": {"kind": "job", "image": image("migrate"), "after": ["db"]},
        "web": {"image": image("web"), "instances": 3, "after": ["migrate"], "is_web": true, "port": 8000},
        "worker": {"image": image("worker"), "instances": 1, "after": ["migrate"]},
        "report": {"kind": "command", "image": image("report"), "schedule": "03:30"},
        "dump": {"kind": "command", "image": "db.1", "has_volume": true, "volumes": volumes},
    }}))
}

fn merge(target: &mut Value, fields: Value) {
    for (key, value) in fields.as_object().unwrap() {
        target[key] = value.clone();
    }
}

impl TestRelease {
    /// Adds a process, or replaces some of its fields.
    pub fn with(mut self, process: &str, fields: Value) -> TestRelease {
        merge(&mut self.0["processes"][process], fields);
        self
    }

    pub fn image(self, process: &str, image: &str) -> TestRelease {
        self.with(process, json!({ "image": image }))
    }

    pub fn without(mut self, process: &str) -> TestRelease {
        self.0["processes"].as_object_mut().unwrap().remove(process);
        self
    }

    pub fn with_current_rules(self) -> TestRelease {
        self.marked(json!({ RULES_VARIABLE.name: RELEASE_MARKER }))
    }

    /// Sets `rollback-on-errors: always`.
    pub fn always_rolled_back(self) -> TestRelease {
        self.marked(json!({"rollback_on_errors": true}))
    }

    /// Sets variables of the release, such as `rollback_of`.
    pub fn marked(mut self, variables: Value) -> TestRelease {
        merge(&mut self.0, variables);
        self
    }
}

impl From<TestRelease> for UploadedRelease {
    fn from(release: TestRelease) -> UploadedRelease {
        serde_json::from_value(release.0).unwrap()
    }
}
