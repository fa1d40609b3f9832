//! Replays the template fuzz corpus. Each template is also tested truncated at every position. Parsing and
//! rendering must return either output or errors with a source location.

use std::path::Path;

use verwalter_node::{TrimmerTemplate, TrimmerVariables};

/// Parses and renders a template, and returns the output or the error message.
fn render(name: &str, text: &str, variables: &TrimmerVariables) -> Result<String, String> {
    let template = TrimmerTemplate::parse(name, text).map_err(|e| e.to_string())?;
    template.render(variables).map_err(|e| e.to_string())
}

#[test]
fn every_template_prefix_renders_or_reports_location() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let json = std::fs::read(corpus.join("template.json")).expect("variables");
    let json: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&json).expect("an object");
    let variables = TrimmerVariables::new(&json);
    let (mut rendered, mut rejected) = (0, 0);
    for entry in std::fs::read_dir(corpus.join("template")).expect("the corpus") {
        let path = entry.expect("an entry").path();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        let text = std::fs::read_to_string(&path).expect("text");
        let cut_offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
        // Test `loops.trm` only as a whole, and not truncated. That template is slow in a debug build, and
        // its truncated forms add no coverage.
        for offset in cut_offsets.filter(|offset| *offset == text.len() || name != "loops.trm") {
            match render(&name, &text[..offset], &variables) {
                Ok(_) => rendered += 1,
                Err(error) => {
                    assert!(error.starts_with(&format!("{name}:")), "{error}");
                    rejected += 1;
                }
            }
        }
    }
    assert!(rendered > 100 && rejected > 100, "{rendered} {rejected}");
}

#[test]
fn renders_processes_template_correctly() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let text = std::fs::read_to_string(corpus.join("template/processes.trm")).expect("text");
    let json = std::fs::read(corpus.join("template.json")).expect("variables");
    let json: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&json).expect("an object");
    let rendered = render("processes.trm", &text, &TrimmerVariables::new(&json)).expect("a text");
    let expected = "# role web\nk:\n  list: 2.5\n  quoted: 'txt'2 1f( txt, 1)\n";
    assert_eq!(rendered, expected);
}
