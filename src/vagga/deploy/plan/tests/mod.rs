//! Plans the projects in `cases`, without an image or a server. `UPDATE_DOCS=1` writes the expected plans.
//!
//! | File in a project's directory | Contents |
//! |---|---|
//! | `NAME.plan` | The expected plan of the application `NAME`. Create it empty to add a test. |
//! | `NAME.deploy.yaml` | The optional deploy file |
//! | `NAME.running.json` | The running release. The default is a new application with one domain. |
//! | `facts.json` | The optional [`CaseFacts`] about the images and git |
//!
//! Only the running releases below `cases/migrate` can have an older format.

mod render;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use sys::testing::TestTempDir;

use super::*;
use crate::testing::{CaseFacts, files_below};

fn cases_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("plan/tests/cases")
}

fn read_json<T: DeserializeOwned>(path: &Path, default: &str) -> T {
    let text = fs::read_to_string(path).unwrap_or(default.into());
    serde_json::from_str(&text).unwrap_or_else(|e| panic!("{path:?}: {e}"))
}

/// Plans `application` of the project in `case`, and returns the result as text.
fn plan_case(case: &Path, application: &str, answers: AnswerSource) -> String {
    let mut text = String::new();
    if let Some(plan) = render::planning(plan_with(case, application, answers, |_| {}), &mut text) {
        render::plan(&plan, &mut text);
    }
    text
}

/// Plans a copy of the project in `case`, which `edit` can change first.
fn plan_with(
    case: &Path,
    application: &str,
    answers: AnswerSource,
    edit: impl Fn(&Path),
) -> Planning<ReleasePlan> {
    // In the repository, vagga would find the repository's own vagga.yaml first.
    let copy = TestTempDir::new();
    let files = files_below(case);
    for file in &files {
        fs::create_dir_all(copy.0.join(file).parent().unwrap()).unwrap();
        fs::copy(case.join(file), copy.0.join(file)).unwrap();
        // The planner compares the times of secret files with that of the deploy file.
        let copied = fs::File::open(copy.0.join(file)).unwrap();
        copied.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    let facts: CaseFacts = read_json(&case.join("facts.json"), "{}");
    let running = case.join(format!("{application}.running.json"));
    let mut deployed: DeployedApplication = read_json(&running, r#"{"domains": {"shop.example.com": ""}}"#);
    if !case.starts_with(cases_dir().join("migrate")) {
        deployed.rules = Some("0.14".into());
    }

    edit(&copy.0);
    let file_count = files_below(&copy.0).len();
    let planning = facts.plan(&copy.0, application, &deployed, answers);
    assert_eq!(
        files_below(&copy.0).len(),
        file_count,
        "the planner has written a file"
    );
    planning
}

fn plan_files() -> Vec<PathBuf> {
    let mut files = files_below(&cases_dir());
    files.retain(|file| file.extension() == Some("plan".as_ref()));
    assert!(files.len() > 20, "{files:?}");
    files.iter().map(|file| cases_dir().join(file)).collect()
}

#[test]
fn cases_match_their_plans() {
    for path in plan_files() {
        let application = path.file_stem().unwrap().to_str().unwrap();
        let planned = plan_case(path.parent().unwrap(), application, AnswerSource::Nobody);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            fs::write(&path, &planned).unwrap();
        }
        assert!(
            planned == fs::read_to_string(&path).unwrap(),
            "{path:?} differs from this plan:\n{planned}"
        );
    }
}

#[test]
fn no_case_succeeds_after_a_warning_or_an_open_question() {
    const WARNING_WORDS: [&str; 9] = [
        "warning",
        "ignored",
        "cannot",
        "is lost",
        "not copied",
        "not deployed",
        "not supported",
        "refuses",
        "would",
    ];
    for path in plan_files() {
        let application = path.file_stem().unwrap().to_str().unwrap();
        let planning = plan_with(path.parent().unwrap(), application, AnswerSource::Nobody, |_| {});
        if planning.result.is_err() {
            continue;
        }
        for note in &planning.notes {
            assert!(
                !WARNING_WORDS.iter().any(|word| note.contains(word)),
                "{path:?}: {note}"
            );
        }
        for question in &planning.questions {
            assert!(
                question.stage == QuestionStage::Offers,
                "{path:?}: {}",
                question.text
            );
        }
    }
}

#[test]
fn the_printed_line_accepts_the_harmless_differences_but_no_later_one() {
    let case = cases_dir().join("differences");
    let refusal = plan_case(&case, "upgraded", AnswerSource::Nobody);
    let line = refusal
        .lines()
        .find(|line| line.starts_with("  ignore: "))
        .unwrap();
    let harmful = r#""labels:web=headers", "pull_policy:api=never", "volumes.driver:web=rclone""#;
    assert!(harmful.split(", ").all(|entry| !line.contains(entry)), "{line}");
    let line = line.replace(']', &format!(", {harmful}]"));
    let stops_after = |old: &str, new: &str| {
        let edit = |dir: &Path| {
            let compose = fs::read_to_string(dir.join("compose.yaml")).unwrap();
            fs::write(dir.join("compose.yaml"), compose.replace(old, new)).unwrap();
            fs::write(
                dir.join("upgraded.deploy.yaml"),
                format!("public: web\n{}", line.trim()),
            )
            .unwrap();
        };
        plan_with(&case, "upgraded", AnswerSource::Nobody, edit)
            .result
            .is_err()
    };
    assert!(!stops_after("json-file", "local"));
    assert!(stops_after("json-file", "none"));
    assert!(stops_after("[NET_ADMIN]", "[NET_ADMIN, SYS_TIME]"));
    assert!(stops_after("expose: [9000]", "cap_add: [NET_ADMIN]"));
    assert!(stops_after("expose: [9000]", "ports: [9000]"));
    assert!(stops_after("middlewares=headers", "middlewares=headers,login"));
}

#[test]
fn planning_stops_at_a_question_until_it_has_been_asked() {
    let case = cases_dir().join("override-file");
    let question = "Which Compose files describe production?";
    let answers = |asked: &[&str]| AnswerSource::User {
        asked: BTreeSet::from_iter(asked.iter().map(ToString::to_string)),
    };
    assert_eq!(
        plan_case(&case, "new", answers(&[])),
        format!("question: {question}\nwaits for answers\n")
    );
    let refused = plan_case(&case, "new", answers(&[question]));
    assert!(
        refused.contains("refused") && !refused.contains(question),
        "{refused}"
    );
}

#[test]
fn stopped_questions_refuse_a_plan_without_problems() {
    let text = plan_case(
        &cases_dir().join("override-file"),
        "chosen",
        AnswerSource::Stopped,
    );
    assert!(text.contains("A question was not answered."), "{text}");
}
