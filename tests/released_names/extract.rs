//! Extracts from the source tree the names that other programs depend on, such as JSON fields, flags, routes
//! and metric names.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::tokens::SourceToken::{self, Group, Literal, Punct, Word};
use super::tokens::{split_at_commas, tokenize, walk};
use super::{serde_types, sources, ExposedNameSet};

/// The source directories whose string literals belong to the interfaces of other software. Those literals
/// are not recorded as names that this project must keep stable.
const FOREIGN_INTERFACES: [&str; 10] = [
    "sys",
    "vagga/base/archive",
    "vagga/base/fetch",
    "vagga/base/image_name",
    "vagga/base/signature",
    "vagga/cli/doctor",
    "vagga/compose",
    "vagga/project/images/build",
    "vagga/project/images/oci",
    "vagga/project/import",
];

/// The options of Rust attributes such as `#[serde(…)]` whose string value is not a name in the serialized
/// data.
const NON_SERIALIZED_OPTIONS: [&str; 6] = [
    "default",
    "deserialize_with",
    "feature",
    "rename_all",
    "serialize_with",
    "with",
];

/// The externally visible names and string literals found in the source tree.
#[derive(Default)]
pub struct ExtractedNames {
    /// Names that belong together, such as the fields of a struct.
    pub sets: Vec<ExposedNameSet>,
    /// All string literals, each paired with the [`tool`] that contains it.
    pub literals: BTreeSet<(&'static str, String)>,
    /// The string literals that look like identifiers, such as routes and file names, rather than prose. Only
    /// these literals are recorded in the list of names that a release must keep stable.
    pub identifiers: BTreeSet<(&'static str, String)>,
}

pub fn current() -> ExtractedNames {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut names = ExtractedNames::default();
    for file in sources::files("") {
        let lines: Vec<String> = sources::code(&file).into_iter().map(|(_, line)| line).collect();
        names.add_rust(
            file.strip_prefix(&root).unwrap(),
            &tokenize(&lines.join("\n"), "//"),
        );
    }
    for file in all_files(&root) {
        let name = file.file_name().unwrap().to_str().unwrap();
        let text = || fs::read_to_string(&file).unwrap();
        match name.rsplit_once('.') {
            Some((module, "lua")) if !module.ends_with("tests") => names.sets.extend(lua(module, &text())),
            Some((_, "graphql")) => names.sets.extend(graphql(&text())),
            Some(("about", "txt")) => names.sets.push(metric_table(&text(), 1)),
            _ => {}
        }
    }
    names.sets.retain(|set| !set.names.is_empty());
    names
}

fn all_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(all_files(&path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Returns the name of the tool (vagga, lithos, cantal or verwalter) that the source `file` belongs to, or
/// `shared` for common code.
fn tool(file: &Path) -> &'static str {
    let mut tools = ["vagga", "lithos", "cantal", "verwalter"].into_iter();
    tools.find(|tool| file.starts_with(tool)).unwrap_or("shared")
}

impl ExtractedNames {
    fn add_rust(&mut self, file: &Path, tokens: &[SourceToken]) {
        let label = file.with_extension("").display().to_string();
        walk(' ', tokens, &mut |bracket, tokens| {
            self.sets.extend(serde_types::derived(tokens));
            self.sets.extend(literal_list(&label, bracket, tokens));
            for window in tokens.windows(3) {
                if let [Word(name), Punct('!'), Group(_, input)] = window {
                    self.add_macro_call(&label, name, input);
                }
            }
            for at in 0..tokens.len() {
                match &tokens[..=at] {
                    [.., Word(option), Punct('='), Literal(_)]
                        if NON_SERIALIZED_OPTIONS.contains(&option.as_str()) => {}
                    [.., Literal(text)] => self.add_literal(file, &without_arguments(text)),
                    _ => {}
                }
            }
        });
    }

    fn add_macro_call(&mut self, label: &str, name: &str, input: &[SourceToken]) {
        match name {
            "keys" => self.sets.extend(serde_types::configuration(input)),
            "steps" => walk(' ', input, &mut |_, paths| {
                let tags = split_at_commas(paths).into_iter().filter_map(|path| match path {
                    [Word(tag), ..] => Some(tag.clone()),
                    _ => None,
                });
                self.sets.push(ExposedNameSet::new("config", "Step", tags));
            }),
            "json" => walk(' ', input, &mut |_, object| {
                let keys = object.windows(2).filter_map(|pair| match pair {
                    [Literal(key), Punct(':')] if !key.contains(' ') => Some(key.clone()),
                    _ => None,
                });
                self.sets.push(ExposedNameSet::new("json", label, keys));
            }),
            _ => {}
        }
    }

    fn add_literal(&mut self, file: &Path, text: &str) {
        if text.starts_with('\n') && text.contains(" node_load1 ") {
            self.sets.push(metric_table(text, 2));
        }
        let is_foreign = FOREIGN_INTERFACES.iter().any(|dir| file.starts_with(dir));
        // A string literal that is a single word is usually part of a message. Such a literal counts as an
        // externally visible name only in files that define metrics.
        let defines_metrics =
            file.starts_with("cantal/scan") || file.to_str().unwrap().ends_with("metrics.rs");
        if !is_foreign && is_identifier(text, defines_metrics) {
            self.identifiers.insert((tool(file), text.into()));
        }
        self.literals.insert((tool(file), text.into()));
    }
}

/// Returns `true` if `text` looks like a route, path, file name, metric name, header or environment variable
/// rather than prose.
fn is_identifier(text: &str, allow_single_word: bool) -> bool {
    let is_route = text.starts_with('/') && !text.contains(char::is_whitespace) && !text.contains('\\');
    let is_name = text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-/".contains(c));
    let has_separator = text.trim_end_matches('.').contains(['.', '_', '-', '/']);
    let is_system_path = ["/proc", "/sys", "/dev", "CARGO_"]
        .iter()
        .any(|prefix| text.starts_with(prefix));
    let is_asset = text.starts_with("../")
        || [".js", ".css", ".lua", ".graphql", ".sh"]
            .iter()
            .any(|suffix| text.ends_with(suffix));
    let is_format_string = text.contains('{') && !text.starts_with("/v1/");
    if is_system_path || is_asset || is_format_string || !text.contains(char::is_alphabetic) {
        return false;
    }
    is_route || is_name && (has_separator || allow_single_word)
}

/// Replaces each format placeholder such as `{name}` with `{}`, so that renaming a variable does not change
/// the recorded string.
fn without_arguments(text: &str) -> String {
    let parts = text
        .split('{')
        .map(|part| part.split_once('}').map_or(part, |(_, rest)| rest));
    Vec::from_iter(parts).join("{}")
}

/// Returns the names in a list of string literals, if the list defines a flag or a route. Examples are the
/// flag spellings `["-f", "--follow"]` and the route pattern `["v1", "index", image]`.
fn literal_list(label: &str, bracket: char, tokens: &[SourceToken]) -> Option<ExposedNameSet> {
    let literals = tokens.iter().filter_map(|token| match token {
        Literal(text) => Some(text.clone()),
        _ => None,
    });
    let literals: Vec<String> = literals.collect();
    let is_flag = |text: &String| text.starts_with('-') && is_identifier(text, false);
    let is_foreign = FOREIGN_INTERFACES.iter().any(|dir| label.starts_with(dir));
    if bracket != '[' || is_foreign {
        None
    } else if literals.first()? == "v1" {
        Some(ExposedNameSet::new("route", label, literals))
    } else if literals.iter().all(is_flag) && literals.len() == split_at_commas(tokens).len() {
        Some(ExposedNameSet::new("flag", label, literals))
    } else {
        None
    }
}

/// Extracts the metric names from `text`, a table of metric definitions. The names are in the first `columns`
/// columns.
fn metric_table(text: &str, columns: usize) -> ExposedNameSet {
    let row = |line: &str| {
        line.split_whitespace()
            .take(columns)
            .collect::<Vec<_>>()
            .join("=")
    };
    ExposedNameSet::new(
        "metrics",
        "cantal",
        text.lines().map(row).filter(|name| !name.is_empty()),
    )
}

/// Returns two sets of names from the source of a Lua module: its exported functions, and the keys in its
/// table literals. The table keys include the JSON keys of the cluster schedule.
fn lua(module: &str, source: &str) -> [ExposedNameSet; 2] {
    let (mut functions, mut keys) = (Vec::new(), Vec::new());
    walk(' ', &tokenize(source, "--"), &mut |bracket, tokens| {
        for window in tokens.windows(4) {
            if let [keyword, Word(_), Punct('.' | ':'), Word(name)] = window {
                if keyword.is_word("function") {
                    functions.push(format!("{module}.{name}"));
                }
            }
        }
        for item in tokens.split(|token| *token == Punct(',')) {
            match item {
                [Word(key), Punct('='), next, ..] if bracket == '{' && *next != Punct('=') => {
                    keys.push(key.clone())
                }
                _ => {}
            }
        }
    });
    [
        ExposedNameSet::new("lua-functions", module, functions),
        ExposedNameSet::new("lua-keys", module, keys),
    ]
}

/// Returns the fields of each GraphQL type and the values of each GraphQL enum.
fn graphql(source: &str) -> Vec<ExposedNameSet> {
    let tokens = tokenize(source, "#");
    let definitions = tokens.windows(3).filter_map(|window| {
        let [keyword, Word(name), Group('{', body)] = window else {
            return None;
        };
        let members = (0..body.len()).filter_map(|at| match &body[at..] {
            [Word(member), Punct(':') | Group('(', _), ..] => Some(member),
            [Word(member), ..] if keyword.is_word("enum") => Some(member),
            _ => None,
        });
        Some(ExposedNameSet::new(
            "graphql",
            name,
            members.chain([name]).cloned(),
        ))
    });
    definitions.collect()
}
