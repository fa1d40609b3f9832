//! Tests that check complete configuration files and compare the reported lines.

use std::fs;

use super::*;

fn check(files: &[(&str, &str)]) -> (ProjectCheckReport, Vec<String>) {
    let dir = std::env::temp_dir().join(format!(
        "vagga-check-{}-{:?}",
        std::process::id(),
        std::thread::current().id()
    ));
    fs::create_dir_all(&dir).unwrap();
    for (name, text) in files {
        fs::write(dir.join(name), text).unwrap();
    }
    let report = check_project(&dir, &|_| None, &Default::default());
    fs::remove_dir_all(&dir).unwrap();
    let report = report.unwrap();
    let prefix = format!("{}/", dir.display());
    let lines = report.text.lines().filter_map(|line| line.strip_prefix(&prefix));
    let lines = lines.map(str::to_string).collect();
    (report, lines)
}

#[test]
fn valid_project_has_no_problems() {
    let text = "containers: {c: {setup: [!Debian trixie]}}\ncommands: {a: !Command {container: c, run: x}}\n";
    let (report, lines) = check(&[("vagga.yaml", text)]);
    assert_eq!((report.errors, report.warnings), (0, 0), "{lines:?}");
    assert_eq!(report.text, "");
}

#[test]
fn warns_about_unexpanded_variables_in_environ() {
    let text = "\
containers:
  c: { setup: [!Debian trixie], environ: { PATH: \"/opt:${PATH}\" } }
commands:
  a: !Command { container: c, run: x, environ: { PRICE: \"5$ {a}\", URL: \"http://ci:secret@${HOST}/\" } }
";
    let (report, lines) = check(&[("vagga.yaml", text)]);
    assert_eq!((report.errors, report.warnings), (0, 2), "{lines:?}");
    assert!(
        lines[0].starts_with("vagga.yaml:2:") && lines[1].starts_with("vagga.yaml:4:"),
        "{lines:?}"
    );
}

#[test]
fn reports_all_problems_with_their_positions() {
    let text = "\
containers:
  unused:
    setup:
    - !Debian trixie
    - !Depends nothing.txt
    - !Container missing
  ring:
    setup: [!Container ring]
commands:
  test: !Command
    container: nowhere
    prerequisites: [nobody, t]
    run: x
  other: !Command
    container: unused
    aliases: [t, test]
    options: \"no usage\"
    run: x
  _hidden: !Command { container: ring, run: x }
  broken: !Command
    container: unused
    rum: x
  group: !Supervise
    children:
      a: !Command { container: ring, run: x, after: [b] }
";
    let (report, lines) = check(&[("vagga.yaml", text)]);
    let expected = [
        "vagga.yaml:5:16: Warning: !Depends of container \"unused\": \"nothing.txt\" does not exist",
        "vagga.yaml:6:18: Error: container \"missing\", referenced by container \"unused\", is not defined",
        "vagga.yaml:7:3: Error: container \"ring\" has a circular dependency",
        "vagga.yaml:11:16: Error: container \"nowhere\" of command \"test\" is not defined",
        "vagga.yaml:12:21: Error: prerequisite \"nobody\" of command \"test\" is not defined",
        "vagga.yaml:16:18: Warning: alias \"test\" of command \"other\" has no effect: another command has this name",
    ];
    for line in expected {
        assert!(lines.iter().any(|l| l.starts_with(line)), "{line}\n{lines:#?}");
    }
    let has = |part: &str| lines.iter().any(|l| l.contains(part));
    assert!(has("unknown key \"rum\" (did you mean \"run\"?)"), "{lines:#?}");
    assert!(has("\"b\" is not a service of this group"));
    assert!(has("invalid `options` in command \"other\""));
    assert!(
        !has("container \"unused\" is not used by"),
        "a broken command may use it"
    );
    assert_eq!((report.errors, report.warnings), (8, 2), "{}", report.text);
    assert!(
        report
            .text
            .contains("\n        container: nowhere\n                   ^\n")
    );
}

#[test]
fn warns_about_unused_containers() {
    let text =
        "containers: {c: {setup: []}, d: {setup: []}}\ncommands: {_h: !Command {container: c, run: x}}\n";
    let (report, lines) = check(&[("vagga.yaml", text)]);
    // The container that the hidden command `_h` runs in must not be reported as unused.
    assert_eq!((report.errors, report.warnings), (0, 1), "{lines:?}");
    assert!(
        lines[0].contains(":1:30: Warning: container \"d\" is not used by any command"),
        "{lines:?}"
    );
}

#[test]
fn reports_settings_that_have_no_effect() {
    let text = "\
containers:
  c: { setup: [], default-shell: [/bin/bash, -c] }
  data: { setup: [], data-dirs: [/x] }
commands:
  a: !Command { container: c, run: x, options: 'Usage: vagga a', accepts-arguments: true }
  b: !Command { container: data, run: [x] }
  s: !Supervise
    children:
      web: !Command { container: c, run: [x], pass-tcp-socket: \"*:8000\", ready: { tcp: 8000 } }
";
    let (report, lines) = check(&[("vagga.yaml", text)]);
    for (line, part) in [
        (2, "does not contain `$cmdline`"),
        (5, "together with `options`"),
        (6, "`data-dirs`"),
        (9, "always passes"),
    ] {
        let start = format!("vagga.yaml:{line}:");
        assert!(
            lines.iter().any(|l| l.starts_with(&start) && l.contains(part)),
            "{part}: {lines:#?}"
        );
    }
    assert_eq!((report.errors, report.warnings), (2, 2), "{}", report.text);
}

#[test]
fn mixins_are_checked_in_their_own_files() {
    let main = "mixins: [m.yaml, ../up.yaml, gone.yaml]\ncommands: {a: !Command {container: c, run: x}}\n";
    let mixin = "containers: {c: {setup: [!Container d]}}\n";
    let (report, lines) = check(&[("vagga.yaml", main), ("m.yaml", mixin)]);
    assert_eq!(report.errors, 3, "{lines:?}");
    assert!(
        lines
            .iter()
            .any(|l| l.starts_with("m.yaml:1:") && l.contains("referenced by container"))
    );
    assert!(
        lines
            .iter()
            .any(|l| l.starts_with("vagga.yaml:1:") && l.contains("up.yaml"))
    );
    assert!(
        lines
            .iter()
            .any(|l| l.starts_with("gone.yaml: cannot read the file"))
    );
}

#[test]
fn invalid_yaml_is_a_single_error() {
    let (report, lines) = check(&[("vagga.yaml", "commands: [\n")]);
    assert_eq!((report.errors, report.warnings), (1, 0), "{lines:?}");
}

proptest::proptest! {
    /// Checking arbitrary file contents produces a report and never panics.
    #[test]
    fn arbitrary_input_does_not_panic(text in "(containers|commands|mixins|  a|: |!Command|\\[|\\]|\\{|\\}|\n|-| |x|!Container|a|,|&a|\\*a){0,60}") {
        let path = std::env::temp_dir().join(format!("vagga-check-{}-{:?}.yaml", std::process::id(), std::thread::current().id()));
        fs::write(&path, text).unwrap();
        let _ = check_file(&path);
        fs::remove_file(&path).unwrap();
    }
}

#[test]
fn rejects_prerequisites_in_different_networks() {
    let text = "\
containers: {c: {setup: [!Debian trixie]}}
commands:
  a: !Supervise { isolate-network: true, children: { x: !Command { container: c, run: x, ready: { tcp: 1 } } } }
  b: !Supervise { children: { x: !Command { container: c, run: x, ready: { tcp: 1 } } } }
  with-a: !Supervise { prerequisites: [a], children: { x: !Command { container: c, run: x, ready: { tcp: 1 } } } }
  good: !Command { container: c, run: x, prerequisites: [a, with-a] }
  bad: !Command { container: c, run: x, prerequisites: [a, b] }
";
    let (report, lines) = check(&[("vagga.yaml", text)]);
    assert_eq!(lines.len(), 1, "{}", report.text);
    assert!(
        lines[0].contains("\"bad\"") && lines[0].contains("different networks"),
        "{lines:?}"
    );
}
