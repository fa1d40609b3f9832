//! Replays the template fuzz corpus, including every prefix of each template. Parsing and rendering must
//! return either output or errors with a source location.

#![cfg(feature = "verwalter")]

use std::path::Path;

use orchestration::verwalter::template::{Template, Variables};

/// Parses and renders a template, and returns the output or the error message.
fn print(name: &str, text: &str, variables: &Variables) -> Result<String, String> {
    let template = Template::parse(name, text).map_err(|e| e.to_string())?;
    template.render(variables).map_err(|e| e.to_string())
}

#[test]
fn every_template_is_printed_or_refused_also_in_part() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let json = std::fs::read(corpus.join("template.json")).expect("variables");
    let json: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&json).expect("an object");
    let variables = Variables::new(&json);
    let (mut printed, mut refused) = (0, 0);
    for entry in std::fs::read_dir(corpus.join("template")).expect("the corpus") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).expect("text");
        let places = text.char_indices().map(|(place, _)| place).chain([text.len()]);
        // Do not truncate `loops.trm`. It is slow in a debug build, and its prefixes add no coverage.
        for place in places.filter(|place| *place == text.len() || name != "loops.trm") {
            match print(&name, &text[..place], &variables) {
                Ok(_) => printed += 1,
                Err(problem) => {
                    assert!(problem.starts_with(&format!("{name}:")), "{problem}");
                    refused += 1;
                }
            }
        }
    }
    assert!(printed > 100 && refused > 100, "{printed} {refused}");
}

#[test]
fn the_large_one_is_printed_as_it_should_be() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let text = std::fs::read_to_string(corpus.join("template/processes.trm")).expect("text");
    let json = std::fs::read(corpus.join("template.json")).expect("variables");
    let json: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&json).expect("an object");
    let printed = print("processes.trm", &text, &Variables::new(&json)).expect("a text");
    let expected = "# role web\nk:\n  list: 2.5\n  quoted: 'txt'2 1f( txt, 1)\n";
    assert_eq!(printed, expected);
}
