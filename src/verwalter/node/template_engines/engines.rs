//! Loads all templates in a directory, and selects the engine for each by its file extension.

use std::collections::BTreeMap;
use std::path::Path;

use common::config::document::read_limited;
use serde_json::{Map, Value};

use super::jinja::JinjaEngine;
use super::{TrimmerTemplate, TrimmerVariables};

/// The templates of one directory, in the Trimmer and Jinja template languages, with the variables for
/// rendering them.
pub struct TemplateDirRenderer {
    trimmer: BTreeMap<String, TrimmerTemplate>,
    trimmer_variables: TrimmerVariables,
    jinja: JinjaEngine,
}

impl TemplateDirRenderer {
    /// Loads each of the files `names` in `dir` that is a template, even if nothing uses it. Returns the
    /// renderer, and the errors of the templates that could not be loaded.
    pub fn read(
        dir: &Path,
        names: &[String],
        variables: &Map<String, Value>,
    ) -> (TemplateDirRenderer, Vec<String>) {
        let mut templates = TemplateDirRenderer {
            trimmer: BTreeMap::new(),
            trimmer_variables: TrimmerVariables::new(variables),
            jinja: JinjaEngine::new(dir, variables),
        };
        let mut problems = Vec::new();
        for name in names {
            let added = match file_extension(name) {
                "trm" | "trimmer" => read_template_source(dir, name).and_then(|text| {
                    let path = dir.join(name).display().to_string();
                    let template = TrimmerTemplate::parse(&path, &text).map_err(|e| e.to_string())?;
                    templates.trimmer.insert(name.clone(), template);
                    Ok(())
                }),
                "tera" | "j2" => {
                    read_template_source(dir, name).and_then(|text| templates.jinja.add(name, &text))
                }
                _ => continue,
            };
            problems.extend(added.err());
        }
        (templates, problems)
    }

    /// Renders the template called `name`. Returns `None` if there is no such template.
    pub fn render(&self, name: &str) -> Option<Result<String, String>> {
        let trimmer = self.trimmer.get(name);
        let rendered = trimmer.map(|template| {
            template
                .render(&self.trimmer_variables)
                .map_err(|e| e.to_string())
        });
        rendered.or_else(|| self.jinja.render(name))
    }

    /// Returns an error message that explains why no template called `name` was loaded.
    pub fn missing_template_message(name: &str) -> String {
        match file_extension(name) {
            "hbs" | "handlebars" => {
                format!("{name}: Handlebars is not supported; use a Jinja (.j2) or Trimmer (.trm) template")
            }
            "trm" | "trimmer" | "tera" | "j2" => format!(
                "cannot load {name}; fix any error reported for that file, or create it if it is missing"
            ),
            _ => format!("{name}: a template name must end in .trm (Trimmer), .j2 or .tera (Jinja)"),
        }
    }
}

fn file_extension(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(_, extension)| extension)
}

fn read_template_source(dir: &Path, name: &str) -> Result<String, String> {
    let path = dir.join(name);
    let bytes = read_limited(&path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    if bytes.len() > common::config::guard::MAX_FILE_BYTES {
        return Err(format!(
            "{}: the template is larger than 1 MiB; split it into smaller templates",
            path.display()
        ));
    }
    common::text::decode(&bytes).map_err(|e| format!("{}: {e}", path.display()))
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn byte_order_mark_is_stripped_before_parsing() {
        let t = TestTempDir::new();
        let names = ["a.trm", "b.j2"].map(String::from);
        std::fs::write(t.0.join("a.trm"), "\u{feff}## syntax: oneline\n{{ x }}\n  b\n").unwrap();
        std::fs::write(t.0.join("b.j2"), "\u{feff}{{ x }}").unwrap();
        let variables = serde_json::json!({ "x": 1 });
        let (templates, problems) = TemplateDirRenderer::read(&t.0, &names, variables.as_object().unwrap());
        assert_eq!(problems, Vec::<String>::new());
        let text = |name: &str| templates.render(name).unwrap().unwrap();
        assert_eq!((text("a.trm").trim_end(), text("b.j2").as_str()), ("1 b", "1"));
    }
}
