//! Templates in the language of Jinja, by minijinja.
//!
//! What is written for Tera or for Ansible works where it means the same: `for key, value in object`,
//! `object.items()`.

use std::path::{Path, PathBuf};

use minijinja::value::{Value as JinjaValue, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior};
use regex::Regex;
use serde_json::{Map, Value};

/// Steps of one rendering; a template can neither run for ever nor fill the memory.
const FUEL: u64 = 10_000_000;
/// Bytes that a template may print.
const LONGEST: usize = 16 << 20;

/// The templates of a folder, which may include one another by their names relative to it.
pub struct Jinja {
    folder: PathBuf,
    environment: Environment<'static>,
    variables: JinjaValue,
}

impl Jinja {
    /// Without templates yet.
    pub fn new(folder: &Path, variables: &Map<String, Value>) -> Jinja {
        let mut environment = Environment::new();
        // Configuration files are no HTML, whatever their names are.
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        // A slip of the pen does not become an empty configuration.
        environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        environment.set_keep_trailing_newline(true);
        environment.set_fuel(Some(FUEL));
        environment.set_unknown_method_callback(method);
        environment.add_filter("pairs", pairs);
        // As Jinja, Ansible and Tera call it.
        for name in ["tojson", "to_json", "json_encode"] {
            environment.add_filter(name, to_json);
        }
        Jinja {
            folder: folder.into(),
            environment,
            variables: JinjaValue::from_serialize(variables),
        }
    }

    /// Errors: a mistake, with its place.
    pub fn add(&mut self, name: &str, text: &str) -> Result<(), String> {
        let added = self
            .environment
            .add_template_owned(name.to_string(), from_tera(text));
        added.map_err(|e| self.explain(name, &e))
    }

    /// The text of a template. `None`: there is no such template.
    pub fn render(&self, name: &str) -> Option<Result<String, String>> {
        let template = self.environment.get_template(name).ok()?;
        let rendered = template.render(&self.variables);
        Some(match rendered {
            Ok(text) if text.len() > LONGEST => Err(format!("{name}: prints more than 16 MiB")),
            rendered => rendered.map_err(|e| self.explain(name, &e)),
        })
    }

    fn explain(&self, name: &str, error: &Error) -> String {
        let path = self.folder.join(error.name().unwrap_or(name));
        let line = error.line().map_or(String::new(), |line| format!("{line}:"));
        let what = match (error.kind(), error.detail()) {
            (ErrorKind::UndefinedError, _) => {
                let template = self.environment.get_template(error.name().unwrap_or(name)).ok();
                let text = template.as_ref().zip(error.line());
                let text =
                    text.and_then(|(template, line)| template.source().lines().nth(line.checked_sub(1)?));
                let text: String = text.unwrap_or_default().trim().chars().take(200).collect();
                format!("a variable is not there: {text}")
            }
            (kind, None) => kind.to_string(),
            (_, Some(detail)) => detail.to_string(),
        };
        format!("{}:{line} {what}", path.display())
    }
}

/// As in Tera `for key, value in object` visits keys and values, and the argument of `default` may be called `value`. Lines stay where
/// they are, and so does all that is `raw`.
fn from_tera(text: &str) -> String {
    let raw = r"\{%[-+]?\s*raw\s*[-+]?%\}(?s:.*?)\{%[-+]?\s*endraw";
    let two_names = r"(\{%[-+]?\s*for\s+\w+\s*,\s*\w+\s+in\s+)([^%]+?)((?:\s+if\s[^%]*)?\s*[-+]?%\})";
    let replace = |text: &str, pattern: &str, with: &str| {
        let one = |found: &regex::Captures<'_>| {
            let mut text = String::new();
            found.expand(if found.get(1).is_some() { with } else { "$0" }, &mut text);
            text
        };
        Regex::new(&format!("{raw}|{pattern}"))
            .map_or(text.into(), |all| all.replace_all(text, one).into_owned())
    };
    replace(
        &replace(text, two_names, "$1($2)|pairs$3"),
        r"(\|\s*default\s*\(\s*)value\s*=",
        "$1",
    )
}

/// The commonest methods of Python's texts. `None`: it is none of them, or has other arguments.
fn method_of_text(text: &str, name: &str, arguments: &[JinjaValue]) -> Option<JinjaValue> {
    let words: Option<Vec<&str>> = arguments.iter().map(JinjaValue::as_str).collect();
    Some(match (name, &words?[..]) {
        ("upper", []) => text.to_uppercase().into(),
        ("lower", []) => text.to_lowercase().into(),
        ("strip", []) => text.trim().into(),
        ("split", []) => text.split_whitespace().collect(),
        ("split", [between]) if !between.is_empty() => text.split(between).collect(),
        ("startswith", [begin]) => text.starts_with(begin).into(),
        ("endswith", [end]) => text.ends_with(end).into(),
        _ => return None,
    })
}

/// The keys of an object with their values; what is none stays.
fn pairs(value: JinjaValue) -> Result<JinjaValue, Error> {
    if value.kind() != ValueKind::Map {
        return Ok(value);
    }
    let mut pairs = Vec::new();
    for key in value.try_iter()? {
        let item = value.get_item(&key)?;
        pairs.push(JinjaValue::from(vec![key, item]));
    }
    Ok(pairs.into())
}

fn to_json(value: JinjaValue) -> Result<String, Error> {
    if value.is_undefined() {
        return Err(ErrorKind::UndefinedError.into());
    }
    serde_json::to_string(&value).map_err(|e| Error::new(ErrorKind::BadSerialization, e.to_string()))
}

/// The methods of Python's objects that templates for Ansible use.
fn method(
    _: &State<'_, '_>,
    value: &JinjaValue,
    name: &str,
    arguments: &[JinjaValue],
) -> Result<JinjaValue, Error> {
    match (value.kind(), name, arguments) {
        (ValueKind::Map, "items", []) => pairs(value.clone()),
        (ValueKind::Map, "keys", []) => Ok(value.try_iter()?.collect()),
        (ValueKind::Map, "values", []) => {
            let keys = value.try_iter()?;
            keys.map(|key| value.get_item(&key))
                .collect::<Result<Vec<_>, _>>()
                .map(Into::into)
        }
        (ValueKind::Map, "get", [key, rest @ ..]) => {
            let item = value.get_item(key)?;
            let other = rest.first().cloned().unwrap_or(().into());
            Ok(if item.is_undefined() { other } else { item })
        }
        _ => {
            let found = value
                .as_str()
                .and_then(|text| method_of_text(text, name, arguments));
            found.ok_or_else(|| Error::new(ErrorKind::UnknownMethod, format!("there is no method {name}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(text: &str) -> Result<String, String> {
        let variables = json!({
            "name": "<a>", "list": [1, 2], "daemons": {"web": {"image": "v1"}, "db": {"image": "v2"}}, "none": null,
        });
        let mut jinja = Jinja::new(Path::new("/t"), variables.as_object().unwrap());
        jinja.add("part.j2", "[{{ name }}]")?;
        jinja.add("x.j2", text)?;
        jinja.render("x.j2").unwrap()
    }

    #[test]
    fn what_is_written_for_tera_and_ansible_works() {
        for (text, expected) in [
            ("{{ name }}\n", "<a>\n"),
            ("{{ missing | default(value='y') }}", "y"),
            ("{% raw %}{% for k, v in x %}{% endraw %}", "{% for k, v in x %}"),
            (
                "{{ 'a,b'.split(',')[1].upper() }}{% if name.startswith('<') %}!{% endif %}",
                "B!",
            ),
            (
                "{% for k, d in daemons %}{{ k }}={{ d.image }} {% endfor %}",
                "db=v2 web=v1 ",
            ),
            (
                "{%- for k, d in daemons.items() -%} {{ k }} {%- endfor -%}",
                "dbweb",
            ),
            (
                "{% for k, d in daemons if d.image == 'v1' %}{{ k }}{% endfor %}",
                "web",
            ),
            (
                "{% for x in list %}{{ x }}{% if not loop.last %},{% endif %}{% endfor %}",
                "1,2",
            ),
            ("{% if missing is defined %}yes{% else %}no{% endif %}", "no"),
            ("{{ missing | default('x') }}{{ daemons.get('nope', 'y') }}", "xy"),
            ("{% include 'part.j2' %}", "[<a>]"),
            ("{{ name | tojson }} {{ list | to_json }}", "\"<a>\" [1,2]"),
            (
                "{{ daemons.values() | length }}{{ daemons.keys() | join }}",
                "2dbweb",
            ),
        ] {
            assert_eq!(render(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn mistakes_have_their_line_and_nothing_runs_for_ever() {
        for (text, part) in [
            (
                "a\n{{ mising }}",
                "/t/x.j2:2: a variable is not there: {{ mising }}",
            ),
            ("{{ mising | tojson }}", "a variable is not there"),
            ("a\n{% if %}", "/t/x.j2:2: "),
            ("{{ name.nope() }}", "no method nope"),
            (
                "{% for i in range(9999) %}{% for j in range(9999) %}{% endfor %}{% endfor %}",
                "fuel",
            ),
        ] {
            let error = render(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
