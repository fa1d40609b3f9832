//! A test-only validator for the subset of OpenMetrics 1.0 that cantal needs: counters, gauges and untyped
//! metrics.
//!
//! The validator itself is tested against the OpenMetrics project's test cases in `tests/data/openmetrics`.

use std::collections::BTreeSet;

use regex::Regex;

use super::{ExpositionFormat, dashboard};

const NAME_PATTERN: &str = "[a-zA-Z_:][a-zA-Z0-9_:]*";
const LABEL_PATTERN: &str = r#"([a-zA-Z_][a-zA-Z0-9_]*)="(?:[^"\\]|\\.)*""#;
const NUMBER_PATTERN: &str = r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?";

/// Validation state for the metric family that is currently being parsed.
#[derive(Default)]
struct MetricFamilyValidator {
    name: String,
    /// The metadata keywords seen so far: `TYPE`, `HELP` or `UNIT`.
    seen_metadata: BTreeSet<String>,
    kind: String,
    /// The samples seen so far, each as its name followed by its labels.
    seen: BTreeSet<String>,
    /// Name and labels of the previous sample, and its timestamp.
    last: Option<(String, Option<f64>)>,
}

impl MetricFamilyValidator {
    fn add_metadata(&mut self, keyword: &str, text: &str) -> Result<(), String> {
        if !self.seen_metadata.insert(keyword.into()) || self.last.is_some() {
            return Err(format!("{keyword} of {} comes twice, or late", self.name));
        }
        match keyword {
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

    fn owns_sample(&self, sample: &str) -> bool {
        match sample.strip_prefix(&self.name) {
            Some("_total" | "_created") => self.kind == "counter",
            Some("") => self.kind != "counter",
            _ => false,
        }
    }

    fn add_sample(
        &mut self,
        sample: &str,
        labels: &str,
        value: f64,
        time: Option<f64>,
    ) -> Result<(), String> {
        if self.kind == "counter" && (value.is_nan() || value < 0.0) {
            return Err(format!("{sample}: a count of {value}"));
        }
        let id = format!("{sample}{labels}");
        let before = self
            .last
            .replace((id.clone(), time))
            .filter(|(previous_id, _)| *previous_id == id);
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
        r"^({NAME_PATTERN})(\{{(?:{LABEL_PATTERN}(?:,{LABEL_PATTERN})*)?\}})? ({NUMBER_PATTERN}|NaN|[+-]?Inf)(?: ({NUMBER_PATTERN}))?$"
    ))
    .unwrap();
    let metadata_regex = Regex::new(&format!("^# (TYPE|HELP|UNIT) ({NAME_PATTERN}) (.*)$")).unwrap();
    let label = Regex::new(LABEL_PATTERN).unwrap();
    let text = text
        .strip_suffix('\n')
        .unwrap_or(text)
        .strip_suffix("# EOF")
        .ok_or("no end")?;
    let (mut family, mut names) = (MetricFamilyValidator::default(), BTreeSet::new());
    for line in text.split_terminator('\n') {
        let metadata = metadata_regex.captures(line);
        let captures = sample.captures(line);
        let name = metadata.as_ref().map(|metadata| &metadata[2]).or(captures
            .as_ref()
            .map(|captures| captures.get(1).unwrap().as_str()));
        let name = name.ok_or_else(|| format!("line {line:?}"))?.to_string();
        let continues = if metadata.is_some() {
            family.name == name
        } else {
            family.owns_sample(&name)
        };
        if !continues {
            if !names.insert(name.clone()) {
                return Err(format!("{name} comes in parts"));
            }
            family = MetricFamilyValidator {
                name: name.clone(),
                ..MetricFamilyValidator::default()
            };
        }
        if let Some(metadata) = metadata {
            family.add_metadata(&metadata[1], &metadata[3])?;
            let is_counter = family.kind == "counter";
            if is_counter
                && ["_total", "_created"]
                    .iter()
                    .any(|suffix| names.contains(&format!("{name}{suffix}")))
            {
                return Err(format!("{name} and another family share names"));
            }
        } else if let Some(captures) = captures {
            let labels = captures.get(2).map_or("", |labels| labels.as_str());
            let label_names: Vec<_> = label
                .captures_iter(labels)
                .map(|capture| capture[1].to_string())
                .collect();
            if label_names.iter().collect::<BTreeSet<_>>().len() != label_names.len() {
                return Err(format!("{line}: a label comes twice"));
            }
            let number = |at: usize| captures.get(at).map(|text| text.as_str().parse::<f64>().unwrap());
            family.add_sample(&name, labels, number(5).unwrap(), number(6))?;
        }
    }
    Ok(())
}

#[test]
fn exported_metrics_are_valid_openmetrics() {
    assert_eq!(
        check(&dashboard::render_fixture_metrics(ExpositionFormat::OpenMetrics)),
        Ok(())
    );
}

#[test]
fn validator_passes_openmetrics_test_suite() {
    let dir = sys::testing::repository_root().join("tests/data/openmetrics");
    // Skip test cases with features that the validator does not support.
    let unsupported = ["histogram", "summary", "info", "stateset", " # {", "exemplar"];
    for (folder, is_valid, min_count) in [("valid", true, 20), ("invalid", false, 80)] {
        let mut count = 0;
        for entry in std::fs::read_dir(dir.join(folder)).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            if unsupported.iter().any(|part| text.contains(part)) {
                continue;
            }
            let result = check(&text);
            assert_eq!(result.is_ok(), is_valid, "{}: {result:?}\n{text}", path.display());
            count += 1;
        }
        assert!(count > min_count, "{folder}: {count}");
    }
}
