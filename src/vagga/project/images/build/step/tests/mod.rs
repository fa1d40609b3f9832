//! Tests of the descriptions and serialization of build steps. The names of cached layers are derived from
//! the steps' options as JSON, so the serialization must not change.

use common::config::load_text;

use super::*;
use crate::config::ProjectConfig;
use crate::config::schema::CONFIG;
use crate::storage::migrate::step_key_text;

#[test]
fn long_scripts_are_truncated_to_one_line() {
    assert_eq!(SetupStep::Sh(ShStep("a\n  b\n".into())).describe(), "!Sh a b");
    let long = SetupStep::Sh(ShStep("ж".repeat(100))).describe();
    assert!(long.chars().count() == 61 && long.ends_with('…'), "{long}");
    assert_eq!(SetupStep::UbuntuUniverse.describe(), "!UbuntuUniverse");
}

/// Compares the JSON form of the steps with a fixture. The fixture lists every step twice: first with only
/// its required keys, and then with all keys.
#[test]
fn step_json_serialization_is_stable() {
    let config: ProjectConfig = load_text("steps.yaml", include_str!("steps.yaml"), &CONFIG).unwrap();
    let steps = &config.containers["c"].setup;
    for (step, expected) in steps.iter().zip(include_str!("steps.json").lines()) {
        assert_eq!(step_key_text(step), expected);
    }
    let tags: std::collections::BTreeSet<&str> = steps.iter().map(|step| step.name()).collect();
    assert_eq!(tags.len(), TAGS.len());
    assert_eq!(steps.len(), 79);
}
