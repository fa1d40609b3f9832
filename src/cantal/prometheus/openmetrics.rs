//! A test-only validator for the subset of OpenMetrics 1.0 that cantal needs: counters, gauges and untyped
//! metrics.
//!
//! The validator itself is tested against the OpenMetrics project's test cases in `tests/data/openmetrics`.

use std::collections::BTreeSet;

use regex::Regex;

use super::{dashboard, Format};

const NAME: &str = "[a-zA-Z_:][a-zA-Z0-9_:]*";
const LABEL: &str = r#"([a-zA-Z_][a-zA-Z0-9_]*)="(?:[^"\\]|\\.)*""#;
const NUMBER: &str = r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?";

/// Validation state for the metric family that is currently being parsed.
#[derive(Default)]
struct Family {
    name: String,
    /// The metadata keywords seen so far: `TYPE`, `HELP` or `UNIT`.
    told: BTreeSet<String>,
    kind: String,
    /// The samples seen so far, each as its name followed by its labels.
    seen: BTreeSet<String>,
    /// Name and labels of the previous sample, and its timestamp.
    last: Option<(String, Option<f64>)>,
}

impl Family {
    fn tell(&mut self, what: &str, text: &str) -> Result<(), String> {
        if !self.told.insert(what.into()) || self.last.is_some() {
            return Err(format!("{what} of {} comes twice, or late", self.name));
        }
        match what {
            "TYPE" if !["counter", "gauge", "unknown"].contains(&text) => Err(format!("type {text:?}")),
            "TYPE" => {
                self.kind = text.into();
                Ok(())
            }
            "UNIT" if !text.is_empty() && !self.name.ends_with(&format!("_{text}")) => {
                Err(format!("unit {text:?}"))
            }
            _ => Ok(()),
        }
    }

    fn is_mine(&self, sample: &str) -> bool {
        match sample.strip_prefix(&self.name) {
            Some("_total" | "_created") => self.kind == "counter",
            Some("") => self.kind != "counter",
            _ => false,
        }
    }

    fn add(&mut self, sample: &str, labels: &str, value: f64, time: Option<f64>) -> Result<(), String> {
        if self.kind == "counter" && (value.is_nan() || value < 0.0) {
            return Err(format!("{sample}: a count of {value}"));
        }
        let id = format!("{sample}{labels}");
        let before = self
            .last
            .replace((id.clone(), time))
            .filter(|(known, _)| *known == id);
        match (before, time) {
            (None, _) if self.seen.insert(id.clone()) => Ok(()),
            (Some((_, Some(before))), Some(now)) if before <= now => Ok(()),
            _ => Err(format!("{id} comes again")),
        }
    }
}

/// Validates an OpenMetrics document. The error describes the first violation.
pub fn check(text: &str) -> Result<(), String> {
    let sample = Regex::new(&format!(
        r"^({NAME})(\{{(?:{LABEL}(?:,{LABEL})*)?\}})? ({NUMBER}|NaN|[+-]?Inf)(?: ({NUMBER}))?$"
    ))
    .unwrap();
    let about = Regex::new(&format!("^# (TYPE|HELP|UNIT) ({NAME}) (.*)$")).unwrap();
    let label = Regex::new(LABEL).unwrap();
    let text = text
        .strip_suffix('\n')
        .unwrap_or(text)
        .strip_suffix("# EOF")
        .ok_or("no end")?;
    let (mut family, mut names) = (Family::default(), BTreeSet::new());
    for line in text.split_terminator('\n') {
        let told = about.captures(line);
        let found = sample.captures(line);
        let name = told
            .as_ref()
            .map(|told| &told[2])
            .or(found.as_ref().map(|found| found.get(1).unwrap().as_str()));
        let name = name.ok_or_else(|| format!("line {line:?}"))?.to_string();
        let continues = if told.is_some() {
            family.name == name
        } else {
            family.is_mine(&name)
        };
        if !continues {
            if !names.insert(name.clone()) {
                return Err(format!("{name} comes in parts"));
            }
            family = Family {
                name: name.clone(),
                ..Family::default()
            };
        }
        if let Some(told) = told {
            family.tell(&told[1], &told[3])?;
            let counted = family.kind == "counter";
            if counted
                && ["_total", "_created"]
                    .iter()
                    .any(|end| names.contains(&format!("{name}{end}")))
            {
                return Err(format!("{name} and another family share names"));
            }
        } else if let Some(found) = found {
            let labels = found.get(2).map_or("", |labels| labels.as_str());
            let all: Vec<_> = label
                .captures_iter(labels)
                .map(|one| one[1].to_string())
                .collect();
            if all.iter().collect::<BTreeSet<_>>().len() != all.len() {
                return Err(format!("{line}: a label comes twice"));
            }
            let number = |at: usize| found.get(at).map(|text| text.as_str().parse::<f64>().unwrap());
            family.add(&name, labels, number(5).unwrap(), number(6))?;
        }
    }
    Ok(())
}

#[test]
fn our_text_keeps_the_rules() {
    assert_eq!(check(&dashboard::shown(Format::OpenMetrics)), Ok(()));
}

#[test]
fn the_checker_agrees_with_the_openmetrics_project() {
    let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/openmetrics");
    // Skip test cases with features that the validator does not support.
    let others = ["histogram", "summary", "info", "stateset", " # {", "exemplar"];
    for (folder, is_valid, least) in [("valid", true, 20), ("invalid", false, 80)] {
        let mut count = 0;
        for entry in std::fs::read_dir(dir.join(folder)).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            if others.iter().any(|part| text.contains(part)) {
                continue;
            }
            let result = check(&text);
            assert_eq!(result.is_ok(), is_valid, "{}: {result:?}\n{text}", path.display());
            count += 1;
        }
        assert!(count > least, "{folder}: {count}");
    }
}
