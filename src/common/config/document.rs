//! Parses a YAML configuration file and its included files into a tree, using the YAML parser of the `quire`
//! crate.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use quire::ast::{self, Ast};
use quire::{ErrorCollector, Include, Options, Pos};
use serde::de::DeserializeOwned;
use sys::path::{ConfinedRootDir, is_escape_error};

use super::check::SchemaValidator;
use super::fingerprint::fingerprint;
use super::guard::{self, YamlPlaceholderTable};
use super::json_view::json_view;
use super::problem::{ConfigDiagnostic, ConfigDiagnosticList, ConfigErrorStage};
use super::schema::ConfigValueSchema;
use super::source::{ConfigSourceLocation, ConfigSourceMap, ConfigSourceText, FILE_START};
use super::tree;

/// Maximum number of includes in one document. Repeated includes of a file count separately.
const MAX_INCLUDES: usize = 500;
/// Maximum total number of nodes in a document and its includes, with aliases expanded.
const MAX_TOTAL_NODES: usize = 1_000_000;
/// Maximum total nesting depth along a chain of includes.
const MAX_TOTAL_DEPTH: usize = 200;

/// A parsed YAML document that has not yet been validated against a schema.
#[derive(Debug)]
pub struct YamlDocument {
    tree: Option<Ast>,
    problems: ConfigDiagnosticList,
}

impl YamlDocument {
    /// Reads and parses the file at `path` and its includes.
    pub fn read(path: &Path) -> YamlDocument {
        let reader = YamlDocumentLoader::default();
        let tree = reader.read_file(path, read_limited(path), None, 0);
        reader.finish(tree)
    }

    /// Parses `bytes`, the contents of the file at `path`. All includes must be inside `include_root`.
    pub fn read_within(include_root: &Path, path: &Path, bytes: io::Result<Vec<u8>>) -> YamlDocument {
        let reader = YamlDocumentLoader {
            include_root: Some(include_root.to_path_buf()),
            ..YamlDocumentLoader::default()
        };
        let tree = reader.read_file(path, bytes, None, 0);
        reader.finish(tree)
    }

    /// Parses `text` without allowing includes. `name` is used as the file name in error messages.
    pub fn parse(name: &str, text: &str) -> YamlDocument {
        YamlDocument::parse_bytes(name, text.as_bytes())
    }

    /// Parses `bytes`, which may be invalid UTF-8, without allowing includes.
    pub fn parse_bytes(name: &str, bytes: &[u8]) -> YamlDocument {
        let reader = YamlDocumentLoader::default();
        let tree = reader.read_text(name.to_string(), None, bytes, 0);
        reader.finish(tree)
    }

    /// Removes the keys at `paths`. The step `*` matches every key of a mapping.
    pub fn without_keys(mut self, paths: &[&[&str]]) -> YamlDocument {
        fn remove(ast: &mut Ast, path: &[&str]) {
            let (Ast::Map(_, _, map), [step, rest @ ..]) = (ast, path) else {
                return;
            };
            map.retain(|key, value| {
                let matches = *step == "*" || same_key(key, step);
                if matches {
                    remove(value, rest);
                }
                !(matches && rest.is_empty())
            });
        }
        if let Some(tree) = &mut self.tree {
            paths.iter().for_each(|path| remove(tree, path));
        }
        self
    }

    /// Returns the text and location of the scalar value of the top-level key `name`. `name` must use
    /// underscores instead of dashes.
    pub fn scalar(&self, name: &str) -> Option<(String, ConfigSourceLocation)> {
        let Some(Ast::Map(_, _, map)) = &self.tree else {
            return None;
        };
        match map.get(name).or_else(|| map.get(&name.replace('_', "-")))? {
            Ast::Scalar(pos, _, _, text) => Some((text.clone(), self.problems.sources.location(pos))),
            _ => None,
        }
    }

    /// Validates only the top-level key `name` and returns its value, or `None` if it is missing or invalid.
    pub fn top_level_value<T: DeserializeOwned>(&self, name: &str, kind: &ConfigValueSchema) -> Option<T> {
        let Some(Ast::Map(_, _, map)) = &self.tree else {
            return None;
        };
        self.validated(map.get(name)?, kind)
    }

    /// Validates only the top-level key `name` and returns its value. `name` must use underscores instead of dashes.
    ///
    /// Returns `None` if the key is missing. Fails if the value is invalid or the file is not a valid YAML
    /// mapping.
    pub fn try_top_level_value<T: DeserializeOwned>(
        &self,
        name: &str,
        kind: &ConfigValueSchema,
    ) -> Result<Option<T>, &'static str> {
        let map = match &self.tree {
            Some(Ast::Map(_, _, map)) if self.problems.list.is_empty() => map,
            _ => {
                return Err(
                    "cannot read this setting because the file is not a valid YAML mapping (`key: \
             value` entries)",
                );
            }
        };
        let found = map.get(name).or_else(|| map.get(&name.replace('_', "-")));
        found
            .map(|ast| self.validated(ast, kind).ok_or("the value is invalid"))
            .transpose()
    }

    /// Validates each entry of the mapping under the top-level key `name` separately. Returns the key and
    /// value of each entry, with `None` in place of an invalid value.
    pub fn top_level_entries<T: DeserializeOwned>(
        &self,
        name: &str,
        kind: &ConfigValueSchema,
    ) -> Vec<(String, Option<T>)> {
        let section = match &self.tree {
            Some(Ast::Map(_, _, map)) => map.get(name),
            _ => None,
        };
        let Some(Ast::Map(_, _, entries)) = section else {
            return Vec::new();
        };
        let entry = |(name, ast): (&String, &Ast)| (name.clone(), self.validated(ast, kind));
        entries.iter().map(entry).collect()
    }

    fn validated<T: DeserializeOwned>(&self, ast: &Ast, kind: &ConfigValueSchema) -> Option<T> {
        let mut checker = SchemaValidator::new(&self.problems.sources);
        let value = checker.check(tree::copy(ast), kind);
        serde_json::from_value(value)
            .ok()
            .filter(|_| checker.finish().is_empty())
    }

    /// Returns the location of the value at `path`, or of its closest existing ancestor.
    ///
    /// `path` consists of keys and list indices. Dashes and underscores in keys are interchangeable.
    pub fn location_of(&self, path: &[String]) -> Option<ConfigSourceLocation> {
        let sources = &self.problems.sources;
        let mut current = self.tree.as_ref()?;
        let mut location = sources.location(&current.pos());
        for step in path {
            let next = match current {
                Ast::Map(_, _, map) => map.iter().find(|(key, _)| same_key(key, step)),
                Ast::Seq(_, _, items) => step
                    .parse::<usize>()
                    .ok()
                    .and_then(|n| items.get(n))
                    .map(|item| (step, item)),
                _ => None,
            };
            let Some((key, value)) = next else {
                break;
            };
            let value_location = sources.location(&value.pos());
            location = match (current, value) {
                // If the value is a collection or is empty, return the location of its key. That is more
                // useful in an error message than the value's first line.
                (Ast::Map(..), Ast::Map(..) | Ast::Seq(..) | Ast::Null(..)) => {
                    sources.key_location(key, location, value_location)
                }
                _ => value_location,
            };
            current = value;
        }
        Some(sources.skip_whitespace(location))
    }

    /// Returns the document as JSON without its tags, or null if it could not be parsed.
    pub fn json_view(&self) -> serde_json::Value {
        self.tree.as_ref().map_or(serde_json::Value::Null, json_view)
    }

    /// Returns a hash of the document's content that does not depend on comments or formatting. The top-level
    /// keys in `ignored_keys` are left out. Those key names must use dashes instead of underscores.
    pub fn fingerprint(&self, ignored_keys: &[&str]) -> u64 {
        self.tree.as_ref().map_or(0, |ast| fingerprint(ast, ignored_keys))
    }

    /// Returns whether the document was parsed without errors.
    pub fn is_parsed(&self) -> bool {
        self.problems.list.is_empty()
    }

    /// Returns the parsed tree and the errors found so far.
    pub(crate) fn into_parts(self) -> (Option<Ast>, ConfigDiagnosticList) {
        (self.tree, self.problems)
    }

    /// Returns the source texts of the document and its includes.
    pub fn sources(&self) -> &ConfigSourceMap {
        &self.problems.sources
    }

    /// Adds an error that the caller detected.
    pub fn add_problem(&mut self, problem: ConfigDiagnostic) {
        self.problems.list.push(problem);
    }

    /// Validates the document against the schema `kind` and deserializes it into `T`.
    ///
    /// `T` sees keys that are spelled with underscores, and the defaults of missing keys. On failure, returns all
    /// errors. Validation is skipped if the document has syntax errors.
    pub fn decode<T: DeserializeOwned>(self, kind: &ConfigValueSchema) -> Result<T, ConfigDiagnosticList> {
        let YamlDocument { tree, mut problems } = self;
        let has_syntax_errors = problems.list.iter().any(|p| p.stage != ConfigErrorStage::Version);
        let mut value = serde_json::Value::Null;
        if let (Some(tree), false) = (tree, has_syntax_errors) {
            let mut checker = SchemaValidator::new(&problems.sources);
            value = checker.check(tree, kind);
            let found = checker.finish();
            problems.list.extend(found);
        }
        if !problems.list.is_empty() {
            problems.sort();
            return Err(problems);
        }
        let sources = problems.sources;
        serde_json::from_value(value).map_err(|e| {
            // The schema accepted a value that `T` cannot represent. This is a bug, but it is reported
            // instead of causing a panic.
            let list = vec![ConfigDiagnostic::new(
                ConfigErrorStage::Decode(".".into()),
                FILE_START,
                e.to_string(),
            )];
            ConfigDiagnosticList { sources, list }
        })
    }
}

/// Parser state that is shared between a YAML file and its includes.
#[derive(Default)]
struct YamlDocumentLoader {
    /// If set, the directory that must contain all included files.
    include_root: Option<PathBuf>,
    sources: RefCell<ConfigSourceMap>,
    /// Scalars that the `quire` YAML parser cannot handle are replaced with placeholders before parsing. This
    /// table holds their real values.
    scalars: RefCell<YamlPlaceholderTable>,
    problems: RefCell<Vec<ConfigDiagnostic>>,
    /// The chain of files currently being read, outermost first.
    include_stack: RefCell<Vec<PathBuf>>,
    includes: Cell<usize>,
    nodes: Cell<usize>,
}

impl YamlDocumentLoader {
    fn report(&self, problem: ConfigDiagnostic) {
        self.problems.borrow_mut().push(problem);
    }

    fn location(&self, pos: &Pos) -> ConfigSourceLocation {
        self.sources.borrow().location(pos)
    }

    fn finish(self, mut tree: Option<Ast>) -> YamlDocument {
        if let Some(tree) = &mut tree {
            self.scalars.into_inner().restore(tree);
        }
        let problems = ConfigDiagnosticList {
            sources: self.sources.into_inner(),
            list: self.problems.into_inner(),
        };
        YamlDocument { tree, problems }
    }

    /// Parses the contents of a file. `from` is the location of the include directive, and `depth` is the
    /// nesting depth of the including files.
    fn read_file(
        &self,
        path: &Path,
        bytes: io::Result<Vec<u8>>,
        from: Option<ConfigSourceLocation>,
        depth: usize,
    ) -> Option<Ast> {
        let bytes = match bytes {
            Ok(bytes) => bytes,
            Err(reason) => {
                let location = from.unwrap_or(FILE_START);
                let mut problem = ConfigDiagnostic::unreadable(path.display().to_string(), location, reason);
                problem.excerpt = from.is_some();
                self.report(problem);
                return None;
            }
        };
        let base = path.parent().unwrap_or(Path::new("")).to_path_buf();
        self.include_stack.borrow_mut().push(path.to_path_buf());
        let tree = self.read_text(path.display().to_string(), Some(base), &bytes, depth);
        self.include_stack.borrow_mut().pop();
        tree
    }

    fn read_text(&self, name: String, base: Option<PathBuf>, bytes: &[u8], depth: usize) -> Option<Ast> {
        let guarded = guard::guard(bytes, &mut self.scalars.borrow_mut());
        let index = self.sources.borrow_mut().add(ConfigSourceText {
            name,
            base,
            text: guarded.original,
            shifts: guarded.shifts,
            checkpoints: Default::default(),
        });
        let at = |(line, column)| ConfigSourceLocation {
            source: index,
            line,
            column,
        };
        if let Some(rejection) = guarded.rejection {
            let problem = ConfigDiagnostic::new(
                rejection.stage,
                at((rejection.line, rejection.column)),
                rejection.text,
            );
            self.report(problem);
            return None;
        }
        let nodes = self.nodes.get().saturating_add(guarded.nodes);
        self.nodes.set(nodes);
        let depth = depth + guarded.depth;
        if nodes > MAX_TOTAL_NODES || depth > MAX_TOTAL_DEPTH {
            let text = if nodes > MAX_TOTAL_NODES {
                format!(
                    "the file and its includes together have more than {MAX_TOTAL_NODES} YAML nodes; use \
                     fewer includes or aliases"
                )
            } else {
                format!(
                    "the file and its includes together are nested deeper than {MAX_TOTAL_DEPTH} levels; use \
                     fewer nested includes"
                )
            };
            self.report(ConfigDiagnostic::new(
                ConfigErrorStage::Preprocess,
                at((1, 1)),
                text,
            ));
            return None;
        }
        self.parse(index, &guarded.text, depth)
    }

    fn parse(&self, index: usize, text: &str, depth: usize) -> Option<Ast> {
        let errors = ErrorCollector::new();
        let mut options = Options::default();
        options.allow_include(
            |pos: &Pos, directive: &Include, _: &ErrorCollector, _: &Options| {
                self.include(pos, directive, depth)
                    .unwrap_or_else(|| Ast::void(pos))
            },
        );
        let parsed = quire::raw_parse(ConfigSourceMap::parser_file_name(index), text, |doc| {
            ast::process(&options, doc, &errors)
        });
        if let Err(list) = errors.into_result(()) {
            for error in list.errors() {
                self.report_quire(&error.to_string());
            }
        }
        match parsed {
            Ok(tree) => Some(tree),
            Err(error) => {
                self.report_quire(&error.to_string());
                None
            }
        }
    }

    /// Records an error from the `quire` YAML parser. The message has the form `INDEX:LINE:COLUMN: KIND
    /// Error: TEXT`, where `INDEX` identifies the file in the source map.
    fn report_quire(&self, message: &str) {
        let mut parts = message.splitn(4, ':');
        let mut number = || parts.next().and_then(|p| p.trim().parse::<usize>().ok());
        let numbers = (number(), number(), number());
        let rest = parts.next().unwrap_or(message).trim();
        let location = match numbers {
            (Some(source), Some(line), Some(column)) => {
                self.sources.borrow().location_at(source, line, column)
            }
            _ => FILE_START,
        };
        let stages = [
            ("Tokenizer Error: ", ConfigErrorStage::Tokenizer),
            ("Parse Error: ", ConfigErrorStage::Parse),
            ("Preprocess Error: ", ConfigErrorStage::Preprocess),
        ];
        let known = stages
            .into_iter()
            .find_map(|(prefix, stage)| Some((stage, rest.strip_prefix(prefix)?)));
        let (stage, text) = known.unwrap_or((ConfigErrorStage::Parse, rest));
        // The `quire` parser reports a missing colon at the position of the next token. Move the location
        // back to the line that lacks the colon.
        let location = if text.starts_with("Expected colon") {
            self.sources.borrow().missing_value_location(location)
        } else {
            location
        };
        let text = if text == "Duplicate key" && self.sources.borrow().has_text_at("<<", location) {
            "Duplicate key: merge several anchors with a single `<<`, as in `<<: [*a, *b]`"
        } else {
            text
        };
        let problem = ConfigDiagnostic::syntax_error(stage, location, text, &self.sources.borrow());
        self.report(problem);
    }

    fn include(&self, pos: &Pos, directive: &Include, depth: usize) -> Option<Ast> {
        let location = self.location(pos);
        let reject = |text: String| {
            self.report(ConfigDiagnostic::new(
                ConfigErrorStage::Preprocess,
                location,
                text,
            ));
            None
        };
        let name = match directive {
            Include::File { filename } => self.scalars.borrow().text(filename),
            Include::Sequence { .. } => {
                return reject(
                    "!*IncludeSeq is not supported; include each file with `!*Include FILE`".into(),
                );
            }
            Include::Mapping { .. } => {
                return reject(
                    "!*IncludeMap is not supported; include each file with `!*Include FILE`".into(),
                );
            }
            _ => return reject("this kind of include is not supported; use `!*Include FILE`".into()),
        };
        let base = self
            .sources
            .borrow()
            .get(location.source)
            .and_then(|s| s.base.clone());
        let Some(base) = base else {
            return reject(
                "includes are not supported here; replace the include with the file's contents".into(),
            );
        };
        let Some(relative) = normalize_relative(Path::new(&name)) else {
            return reject(format!(
                "cannot include {name:?}: the path must be relative and must not contain `..`"
            ));
        };
        let path = base.join(relative);
        if self.include_stack.borrow().contains(&path) {
            return reject(format!("{name:?} includes itself; remove the circular include"));
        }
        self.includes.set(self.includes.get() + 1);
        if self.includes.get() > MAX_INCLUDES {
            return reject(format!("too many includes; the limit is {MAX_INCLUDES}"));
        }
        let bytes = match &self.include_root {
            Some(include_root) => read_inside(include_root, &path),
            None => read_limited(&path),
        };
        if let (Some(include_root), true) = (
            &self.include_root,
            bytes.as_ref().err().is_some_and(is_escape_error),
        ) {
            return reject(symlink_escape_message(&name, include_root));
        }
        self.read_file(&path, bytes, Some(location), depth)
    }
}

/// Returns whether two keys are equal, treating dashes and underscores as the same.
fn same_key(written: &str, expected: &str) -> bool {
    written == expected || written.replace('-', "_") == expected.replace('-', "_")
}

/// Returns `path` without `.` components, or `None` if it is empty, is absolute or contains `..`. Used for
/// the paths of YAML includes and of vagga's mixins (configuration files that are merged into `vagga.yaml`).
pub fn normalize_relative(path: &Path) -> Option<PathBuf> {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => plain.push(name),
            Component::CurDir => {}
            _ => return None,
        }
    }
    (!plain.as_os_str().is_empty()).then_some(plain)
}

/// Reads a regular file, stopping one byte past the size limit so that the caller can detect an oversized
/// file.
pub fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    use std::os::unix::fs::OpenOptionsExt;
    // Use `O_NONBLOCK` so that opening a FIFO does not block.
    let mut options = std::fs::OpenOptions::new();
    read_regular_file(options.read(true).custom_flags(libc::O_NONBLOCK).open(path)?)
}

/// Reads a regular file that must be inside `include_root` after resolving symlinks. Reading stops one byte
/// past the size limit, so that the caller can detect an oversized file. Use [`is_escape_error`] to recognize
/// the error for a file outside `include_root`.
pub fn read_inside(include_root: &Path, path: &Path) -> io::Result<Vec<u8>> {
    read_regular_file(ConfinedRootDir::open(include_root)?.read_inside(std::path::absolute(path)?)?)
}

/// Returns the error message for a symlink that points outside `include_root`.
pub fn symlink_escape_message(name: impl fmt::Debug, include_root: &Path) -> String {
    format!(
        "{name:?} is a symlink that points outside {include_root:?}; replace it with a copy of its target"
    )
}

pub(crate) fn read_regular_file(file: File) -> io::Result<Vec<u8>> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // Reserve extra capacity so that two reads suffice: one for the data and one to detect the end of the
    // file.
    let mut bytes = Vec::with_capacity(metadata.len().min(guard::MAX_FILE_BYTES as u64) as usize + 64);
    file.take(guard::MAX_FILE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}
