//! Loads Compose files, interpolating variables from `.env` and resolving `include` and `extends`.

use std::collections::BTreeMap;
use std::rc::Rc;

use sys::path::ConfinedRootDir;

use super::extends::{self, ComposeServiceFile};
use super::paths::{join, parent_dir, rebase, strip_project_root};
use super::tree::{ComposeInterpolator, ComposeYamlNode, string_list};
use super::yaml::parse_documents;
use crate::files::read_project_file;

/// Maximum nesting depth of `include`. Deeper nesting is reported as a cycle.
const MAX_INCLUDE_DEPTH: u32 = 20;

/// Number of bytes that each file read counts towards the limit on expanded input size, in addition to the
/// file's size. This limits the number of files that can be read.
const FILE_COST_BYTES: usize = 4096;

/// Loads a Compose file and the files that it includes or extends. Relative paths in the file are resolved
/// against `dir`.
///
/// Errors have the form `FILE:LINE: REASON`.
pub fn load(
    project: &ConfinedRootDir,
    file: &str,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
    depth: u32,
) -> Result<ComposeYamlNode, String> {
    let mut document = parse(project, file, dir, filler)?;
    for section in super::WORKLOAD_SECTIONS {
        extend_from_files(project, &mut document, section, dir, filler)?;
    }
    let included = document.get("include").cloned();
    for item in included.iter().flat_map(ComposeYamlNode::list) {
        if depth >= MAX_INCLUDE_DEPTH {
            return Err(format!(
                "{}: include: the files include each other in a cycle; remove one `include` to break it",
                item.location
            ));
        }
        let mut merged = include(project, item, dir, filler, depth + 1)?;
        merged.remove("name");
        merged.merge("", document);
        document = merged;
    }
    Ok(document)
}

/// Reads one file without resolving its `include` and `extends` keys.
fn parse(
    project: &ConfinedRootDir,
    file: &str,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
) -> Result<ComposeYamlNode, String> {
    let text = read_project_file(project, file)?.ok_or_else(|| format!("{file}: no such file"))?;
    let spent = filler.variables.budget().spend(FILE_COST_BYTES + text.len());
    spent.map_err(|reason| format!("{file}: {reason}"))?;
    let mut documents = parse_documents(file, &text)?;
    for document in &mut documents {
        filler.interpolate(document)?;
    }
    let mut documents = documents.into_iter();
    let empty = || ComposeYamlNode::empty_map(&format!("{file}:1").into());
    let mut document = documents.next().unwrap_or_else(empty);
    // Compose merges the documents of a file like separate files.
    for overlay in documents {
        document.merge("", overlay);
    }
    rebase(&mut document, dir);
    strip_project_root(&mut document, "", &project.path().to_string_lossy());
    Ok(document)
}

/// Loads one entry of a Compose file's `include` list. An entry merges one or more files, and can set its own
/// variables and project directory.
fn include(
    project: &ConfinedRootDir,
    item: &ComposeYamlNode,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
    depth: u32,
) -> Result<ComposeYamlNode, String> {
    let mut merged = ComposeYamlNode::empty_map(&item.location);
    let paths = match item.text() {
        Some(path) => vec![path.to_string()],
        None => string_list(item.get("path")),
    };
    let mut files = Vec::new();
    for path in paths {
        match join(dir, &path).filter(|file| file_exists(project, file)) {
            Some(file) => files.push(file),
            None => {
                return Err(format!(
                    "{}: include: {path} does not exist in this project; correct the path, or copy the file into \
                     the project",
                    item.location
                ));
            }
        }
    }
    let first_file_dir = || files.first().map(|file| parent_dir(file).to_string());
    let project_dir = item
        .get_text("project_directory")
        .and_then(|path| join(dir, path))
        .or_else(first_file_dir)
        .unwrap_or_default();
    let mut defaults = filler.variables.child();
    let env_files = match item.get("env_file") {
        Some(_) => Vec::from_iter(
            string_list(item.get("env_file"))
                .iter()
                .filter_map(|path| join(dir, path)),
        ),
        None => Vec::from_iter(join(&project_dir, ".env")),
    };
    for file in env_files {
        defaults.add_file(project, &file, &mut filler.notes)?;
    }
    let mut inner = ComposeInterpolator {
        variables: &defaults,
        notes: Vec::new(),
    };
    for file in &files {
        merged.merge("", load(project, file, &project_dir, &mut inner, depth)?);
    }
    filler.notes.extend(inner.notes);
    if !defaults.context.host.is_deployment {
        let values = files.into_iter().map(|file| (file, defaults.defaults.clone()));
        defaults.context.included_variables.borrow_mut().extend(values);
    }
    Ok(merged)
}

fn file_exists(project: &ConfinedRootDir, file: &str) -> bool {
    read_project_file(project, file).is_ok_and(|text| text.is_some())
}

/// Resolves the `extends` keys that refer to another file. Each file is read once. `extends` keys without a
/// file are resolved later, after all Compose files have been merged.
fn extend_from_files(
    project: &ConfinedRootDir,
    document: &mut ComposeYamlNode,
    section: &str,
    dir: &str,
    filler: &mut ComposeInterpolator<'_>,
) -> Result<(), String> {
    let budget = filler.variables.budget();
    let origin = Rc::new(ComposeServiceFile {
        path: String::new(),
        dir: dir.into(),
        services: ComposeYamlNode::empty_map(&document.location),
    });
    let mut cache: BTreeMap<String, Rc<ComposeServiceFile>> = BTreeMap::new();
    let mut open = |path: &str| {
        if !cache.contains_key(path) && file_exists(project, path) {
            let other = parse(project, path, parent_dir(path), filler)?;
            let file = ComposeServiceFile {
                path: path.into(),
                dir: parent_dir(path).into(),
                services: other
                    .get(section)
                    .cloned()
                    .unwrap_or_else(|| ComposeYamlNode::empty_map(&other.location)),
            };
            cache.insert(path.into(), Rc::new(file));
        }
        Ok(cache.get(path).cloned())
    };
    for service in document
        .get_mut(section)
        .into_iter()
        .flat_map(ComposeYamlNode::values_mut)
    {
        *service = extends::resolve(&origin, service, &mut open, budget)?;
    }
    Ok(())
}
