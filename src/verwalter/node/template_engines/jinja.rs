//! Renders Jinja templates with minijinja.
//!
//! Common Tera and Ansible idioms are also supported, such as `for key, value in object` and
//! `object.items()`.
//!
//! Tera's `default(value=)`, `join(sep=)`, `replace(from=, to=)`, `split(pat=)` and `json_encode(pretty=)` work in
//! all templates. In `.tera` files, `truncate` also behaves as in Tera. An unknown argument is an error.

use std::fmt;
use std::path::{Path, PathBuf};

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Serde, Value as JinjaValue, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, Output, State, UndefinedBehavior};
use regex::Regex;
use serde_json::{Map, Value};

use super::{filters, string_methods};

/// Maximum number of steps per render, which stops a template from running forever or exhausting memory. A step
/// is one instruction, or 64 bytes of data.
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
        let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
        environment.set_syntax(syntax.expect("the default delimiters are valid"));
        environment.set_fuel(Some(MAX_RENDER_STEPS));
        environment.set_unknown_method_callback(string_methods::call_python_method);
        environment.add_filter("pairs", pairs);
        environment.set_formatter(format_value);
        filters::register_filters(&mut environment);
        JinjaEngine {
            dir: dir.into(),
            environment,
            variables: Serde(variables).into(),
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
        let rendered = template.render(self.variables.clone());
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
fn format_value(out: &mut Output<'_>, state: &mut State<'_, '_>, value: &JinjaValue) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Bool if filters::is_tera(state) => Ok(write!(out, "{}", value.is_true())?),
        ValueKind::None if filters::is_tera(state) => Ok(()),
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
            Ok(write!(out, "{:?}", DoubleQuoted(value.clone()))?)
        }
        _ => minijinja::escape_formatter(out, state, value),
    }
}

/// Prints the strings in lists and mappings with double quotes, which JSON, YAML and TOML read alike. minijinja uses
/// Python's single quotes.
struct DoubleQuoted(JinjaValue);

impl fmt::Debug for DoubleQuoted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = &self.0;
        let items = value.try_iter().into_iter().flatten();
        match (value.kind(), value.len()) {
            (ValueKind::String, _) => write!(f, "{:?}", value.as_str().unwrap_or_default()),
            (ValueKind::Seq | ValueKind::Iterable, Some(_)) => {
                f.debug_list().entries(items.map(DoubleQuoted)).finish()
            }
            (ValueKind::Map, Some(_)) => {
                let entry = |key| (value.get_item(&key).unwrap_or_default(), key);
                let entries = items
                    .map(entry)
                    .map(|(item, key)| (DoubleQuoted(key), DoubleQuoted(item)));
                f.debug_map().entries(entries).finish()
            }
            _ => write!(f, "{value:?}"),
        }
    }
}

/// Converts a map to a list of `[key, value]` pairs. Other values are returned unchanged.
fn pairs(value: JinjaValue) -> Result<JinjaValue, Error> {
    match value.kind() {
        ValueKind::Map => minijinja::filters::items(&value),
        _ => Ok(value),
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

    /// The expected texts are the output of minijinja 2, with which users wrote their templates.
    #[test]
    fn lists_and_mappings_keep_their_double_quotes() {
        for name in ["x.j2", "x.tera"] {
            for (expression, expected) in [
                ("daemons", r#"{"db": {"image": "v2"}, "web": {"image": "v1"}}"#),
                (
                    r#"[name, "it's", 'a"b\n', 1.5, true, none, []]"#,
                    r#"["<a>", "it's", "a\"b\n", 1.5, True, None, []]"#,
                ),
                ("('a', 1)", r#"["a", 1]"#),
                ("daemons.keys()", r#"["db", "web"]"#),
                ("daemons.keys()[1:] + ['x']", r#"["web", "x"]"#),
                ("daemons.values() | map(attribute='image')", r#"["v2", "v1"]"#),
                ("daemons.db.items()", r#"[["image", "v2"]]"#),
                ("'a:b'.split(':')", r#"["a", "b"]"#),
                ("'a:b' | split(':')", r#"["a", "b"]"#),
                ("range(2)", "[0, 1]"),
                ("daemons.keys() | tojson", r#"["db","web"]"#),
            ] {
                let rendered = render_as(name, &format!("{{{{ {expression} }}}}"));
                assert_eq!(rendered.as_deref(), Ok(expected), "{expression}");
            }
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
