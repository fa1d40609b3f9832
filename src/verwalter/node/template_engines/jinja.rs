//! Renders Jinja templates with minijinja.
//!
//! Common Tera and Ansible idioms are also supported, such as `for key, value in object` and
//! `object.items()`.
//!
//! Tera's `default(value=)`, `join(sep=)`, `replace(from=, to=)`, `split(pat=)` and `json_encode(pretty=)` work in
//! all templates. In `.tera` files, `truncate` also behaves as in Tera. An unknown argument is an error.

use std::path::{Path, PathBuf};

use minijinja::value::{Value as JinjaValue, ValueKind};
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, FormatStyle, Output, State, UndefinedBehavior, format_filter,
};
use regex::Regex;
use serde_json::{Map, Value};

use super::{filters, string_methods};

/// Maximum number of instructions per render, which stops a template from running forever or exhausting
/// memory.
const MAX_RENDER_STEPS: u64 = 10_000_000;
const MAX_OUTPUT_BYTES: usize = 16 << 20;

/// The Jinja templates of one directory. Templates can include each other by their path relative to the
/// directory.
pub struct JinjaEngine {
    dir: PathBuf,
    environment: Environment<'static>,
    variables: JinjaValue,
}

impl JinjaEngine {
    /// Creates an engine with no templates.
    pub fn new(dir: &Path, variables: &Map<String, Value>) -> JinjaEngine {
        let mut environment = Environment::new();
        // Configuration files are not HTML, so never auto-escape based on the file extension.
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        // A mistyped variable name must fail instead of producing an empty configuration value.
        environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        environment.set_keep_trailing_newline(true);
        environment.set_fuel(Some(MAX_RENDER_STEPS));
        environment.set_unknown_method_callback(call_python_method);
        environment.add_filter("pairs", pairs);
        environment.set_formatter(format_value);
        filters::register_filters(&mut environment);
        JinjaEngine {
            dir: dir.into(),
            environment,
            variables: JinjaValue::from_serialize(variables),
        }
    }

    /// Compiles a template and registers it as `name`. A syntax error includes the file and line.
    pub fn add(&mut self, name: &str, text: &str) -> Result<(), String> {
        let added = self
            .environment
            .add_template_owned(name.to_string(), rewrite_key_value_loops(text));
        added.map_err(|e| self.format_error(name, &e))
    }

    /// Renders the template called `name`. Returns `None` if there is no such template.
    pub fn render(&self, name: &str) -> Option<Result<String, String>> {
        let template = self.environment.get_template(name).ok()?;
        let rendered = template.render(&self.variables);
        Some(match rendered {
            Ok(text) if text.len() > MAX_OUTPUT_BYTES => Err(format!(
                "{name}: the output exceeds the limit of 16 MiB; check the template for loops that \
                     repeat too often"
            )),
            rendered => rendered.map_err(|e| self.format_error(name, &e)),
        })
    }

    fn format_error(&self, name: &str, error: &Error) -> String {
        let path = self.dir.join(error.name().unwrap_or(name));
        let line = error.line().map_or(String::new(), |line| format!("{line}:"));
        let message = match (error.kind(), error.detail()) {
            (ErrorKind::UndefinedError, _) => {
                let template = self.environment.get_template(error.name().unwrap_or(name)).ok();
                let text = template.as_ref().zip(error.line());
                let text =
                    text.and_then(|(template, line)| template.source().lines().nth(line.checked_sub(1)?));
                let text: String = text.unwrap_or_default().trim().chars().take(200).collect();
                format!("undefined variable: {text}")
            }
            (ErrorKind::OutOfFuel, _) => format!(
                "rendering exceeds the limit of {} million steps; reduce nested loops, \
                 for example by grouping the data in the scheduler",
                MAX_RENDER_STEPS / 1_000_000
            ),
            (kind, None) => kind.to_string(),
            (_, Some(detail)) => detail.to_string(),
        };
        format!("{}:{line} {message}", path.display())
    }
}

/// Rewrites each loop `for key, value in object` in the template source to use the `pairs` filter. The loop
/// then yields keys and values, as it does in the Tera template language.
///
/// Line numbers and `raw` blocks are preserved.
fn rewrite_key_value_loops(text: &str) -> String {
    let raw = r"\{%[-+]?\s*raw\s*[-+]?%\}(?s:.*?)\{%[-+]?\s*endraw";
    let key_value_loop = r"(\{%[-+]?\s*for\s+\w+\s*,\s*\w+\s+in\s+)([^%]+?)((?:\s+if\s[^%]*)?\s*[-+]?%\})";
    let rewrite_match = |captures: &regex::Captures<'_>| {
        let mut text = String::new();
        captures.expand(captures.get(1).map_or("$0", |_| "$1($2)|pairs$3"), &mut text);
        text
    };
    Regex::new(&format!("{raw}|{key_value_loop}")).map_or(text.into(), |regex| {
        regex.replace_all(text, rewrite_match).into_owned()
    })
}

/// Writes `value` to the template output. A Jinja template prints true as `True` and null as `None`, like
/// Python. A Tera template prints them as `true` and an empty string.
fn format_value(out: &mut Output<'_>, state: &State<'_, '_>, value: &JinjaValue) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Bool if filters::is_tera(state) => Ok(write!(out, "{}", value.is_true())?),
        ValueKind::None if filters::is_tera(state) => Ok(()),
        _ => minijinja::escape_formatter(out, state, value),
    }
}

/// Converts a map to a list of `[key, value]` pairs. Other values are returned unchanged.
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

/// Implements the Python dict and string methods that Ansible templates commonly call.
fn call_python_method(
    state: &State<'_, '_>,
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
        (ValueKind::Map, "get", [key, rest @ ..]) if !rest.iter().any(JinjaValue::is_kwargs) => {
            let item = value.get_item(key)?;
            let fallback = rest.first().cloned().unwrap_or(().into());
            Ok(if item.is_undefined() { fallback } else { item })
        }
        (ValueKind::String, "title" | "capitalize", []) => {
            state.apply_filter(name, std::slice::from_ref(value))
        }
        (ValueKind::String, "join", [items]) => state.apply_filter(name, &[items.clone(), value.clone()]),
        (ValueKind::String, "replace", [old, new]) => {
            state.apply_filter(name, &[value.clone(), old.clone(), new.clone()])
        }
        (ValueKind::String, "format", _) => format_filter(
            FormatStyle::StrFormat,
            value.as_str().unwrap_or_default(),
            arguments,
        )
        .map(Into::into),
        _ => {
            let result = value
                .as_str()
                .and_then(|text| string_methods::call_string_method(text, name, arguments));
            let message = || format!("unknown method {name}, or wrong arguments for it");
            result.ok_or_else(|| Error::new(ErrorKind::UnknownMethod, message()))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(text: &str) -> Result<String, String> {
        render_as("x.j2", text)
    }

    fn render_as(name: &str, text: &str) -> Result<String, String> {
        let variables = json!({
            "name": "<a>", "list": [1, 2], "daemons": {"web": {"image": "v1"}, "db": {"image": "v2"}}, "none": null,
        });
        let mut jinja = JinjaEngine::new(Path::new("/t"), variables.as_object().unwrap());
        jinja.add("part.j2", "[{{ name }}]")?;
        jinja.add(name, text)?;
        jinja.render(name).unwrap()
    }

    /// Evaluates each expression in `jinja.tsv` and compares the result with the file's second column. That
    /// column holds the output of jinja2 3.1, encoded as JSON.
    #[test]
    fn expressions_match_jinja2_output() {
        for line in include_str!("jinja.tsv").lines() {
            let (expression, expected) = line.split_once('\t').unwrap();
            let expected: String = serde_json::from_str(expected).unwrap();
            assert_eq!(
                render(&format!("{{{{ {expression} }}}}")),
                Ok(expected),
                "{expression}"
            );
        }
    }

    #[test]
    fn tera_files_use_tera_formatting_and_filters() {
        for (text, expected) in [
            ("{{ 1 < 2 }} {{ false }} [{{ none }}]", "true false []"),
            (
                "{{ missing | default(value=true) }} | default(value=1)",
                "true | default(value=1)",
            ),
            ("{{ list | join(sep=', ') }}", "1, 2"),
            (
                "{{ name | replace(from='a', to='b') | split(pat='b') | last }}",
                ">",
            ),
            (
                "{{ 'abcdef' | truncate(length=4) }}{{ 'ab' | truncate(length=1, end='') }}",
                "abcd…a",
            ),
            ("{{ list | json_encode(pretty=true) }}", "[\n  1,\n  2\n]"),
        ] {
            assert_eq!(render_as("x.tera", text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn supports_tera_and_ansible_idioms() {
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
    fn errors_include_line_number_and_rendering_is_bounded() {
        for (text, part) in [
            ("a\n{{ mising }}", "/t/x.j2:2: undefined variable: {{ mising }}"),
            ("{{ mising | tojson }}", "undefined variable"),
            ("{{ mising | urlencode }}", "undefined variable"),
            ("{{ mising | truncate }}", "undefined variable"),
            ("{{ mising | wordcount }}", "undefined variable"),
            ("{{ mising | center }}", "undefined variable"),
            ("{{ name | center(99999999999) }}", "exceeds the limit of"),
            ("{{ x | default(valeu='y') }}", "default has no argument valeu"),
            ("{{ x | default('y', value='z') }}", "twice"),
            ("{{ daemons.get('x', default=1) }}", "unknown method get"),
            ("a\n{% if %}", "/t/x.j2:2: "),
            ("{{ name.nope() }}", "unknown method nope"),
            (
                "{% for i in range(9999) %}{% for j in range(9999) %}{% endfor %}{% endfor %}",
                "/t/x.j2:1: rendering exceeds the limit of 10 million steps",
            ),
        ] {
            let error = render(text).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
