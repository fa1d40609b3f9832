//! Finds the components of a project. A component is the root directory or a subdirectory, together with a
//! programming language that is used in it.

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_compose::files::read_project_file;

use crate::importable::MARKER_FILES;

/// Directories that are skipped during language detection, because package manifests in them do not describe
/// the project's own code.
const IGNORED_DIRS: [&str; 14] = [
    "build",
    "dist",
    "doc",
    "docs",
    "example",
    "examples",
    "fixtures",
    "node_modules",
    "public",
    "target",
    "test",
    "tests",
    "vendor",
    "venv",
];
/// Maximum number of project components (a directory with one language) for which a container is generated.
/// Larger configurations are easier to write by hand.
const MAX_COMPONENTS: usize = 8;

/// A directory of the project, together with one language detected in it.
#[derive(Debug, Clone)]
pub struct ProjectLanguageDir<'a> {
    project: &'a ConfinedRootDir,
    /// The directory, relative to the project root. Empty for the root itself.
    pub dir: String,
    /// The file that identified the language, such as `Cargo.toml`.
    pub marker_file: &'static str,
}

impl ProjectLanguageDir<'_> {
    /// Returns the project-relative path of `file`, which is given relative to this directory. Build steps
    /// expect project-relative paths.
    pub fn path(&self, file: &str) -> String {
        match self.dir.as_str() {
            "" => file.into(),
            dir => format!("{dir}/{file}"),
        }
    }

    /// Returns `true` if this directory contains `file`.
    pub fn has_file(&self, file: &str) -> bool {
        self.project.read_inside(self.path(file)).is_ok()
    }

    /// Returns `true` if this directory contains the subdirectory `dir`.
    pub fn has_dir(&self, dir: &str) -> bool {
        self.project.read_dir(self.path(dir)).is_ok()
    }

    /// Returns the first of `files` that exists in this directory.
    pub fn first_existing(&self, files: &[&'static str]) -> Option<&'static str> {
        files.iter().copied().find(|file| self.has_file(file))
    }

    /// Reads `file` from this directory. A missing file yields an empty string.
    pub fn read_text(&self, file: &str) -> Result<String, String> {
        Ok(read_project_file(self.project, &self.path(file))?.unwrap_or_default())
    }

    /// Returns the name of the container to generate for this directory: the directory's name, or the
    /// language name if this is the project root.
    pub fn container_name(&self) -> &str {
        match self.dir.rsplit('/').next().unwrap_or_default() {
            "" => language_name(self.marker_file),
            dir => dir,
        }
    }
}

/// Returns the name of the language that `marker_file` identifies.
pub fn language_name(marker_file: &str) -> &'static str {
    match marker_file {
        "pyproject.toml" | "requirements.txt" | "Pipfile" => "python",
        "package.json" => "node",
        "Cargo.toml" => "rust",
        "go.mod" => "go",
        "Gemfile" => "ruby",
        "composer.json" => "php",
        _ => "app",
    }
}

/// Finds every combination of a project directory and a language used in it, starting with the project root.
/// A language found in the root is ignored in subdirectories, because the language's tools handle workspaces
/// themselves.
pub fn find_all(project: &ConfinedRootDir) -> Result<Vec<ProjectLanguageDir<'_>>, String> {
    let mut components = find_in_dir(project, "");
    let root_languages: Vec<&str> = components
        .iter()
        .map(|component| language_name(component.marker_file))
        .collect();
    let mut nested = Vec::new();
    for dir in subdirectories(project, "")? {
        let mut in_dir = find_in_dir(project, &dir);
        if in_dir.is_empty() {
            for subdir in subdirectories(project, &dir)? {
                in_dir.extend(find_in_dir(project, &subdir));
            }
        }
        nested.extend(in_dir);
    }
    nested.retain(|component| !root_languages.contains(&language_name(component.marker_file)));
    components.extend(nested);
    // A Dockerfile probably builds the same code as the detected languages, so it is used only if no language
    // was detected.
    if components
        .iter()
        .any(|component| component.marker_file != "Dockerfile")
    {
        components.retain(|component| component.marker_file != "Dockerfile");
    }
    components.truncate(MAX_COMPONENTS);
    Ok(components)
}

/// Returns one `ProjectLanguageDir` for each language detected in `dir`.
fn find_in_dir<'a>(project: &'a ConfinedRootDir, dir: &str) -> Vec<ProjectLanguageDir<'a>> {
    let mut components: Vec<ProjectLanguageDir<'_>> = Vec::new();
    for marker_file in MARKER_FILES {
        let component = ProjectLanguageDir {
            project,
            dir: dir.into(),
            marker_file,
        };
        let is_duplicate = components
            .iter()
            .any(|other| language_name(other.marker_file) == language_name(marker_file));
        if !is_duplicate && component.has_file(marker_file) && (dir.is_empty() || marker_file != "Dockerfile")
        {
            components.push(component);
        }
    }
    components
}

fn subdirectories(project: &ConfinedRootDir, dir: &str) -> Result<Vec<String>, String> {
    let path = if dir.is_empty() { "." } else { dir };
    let entries = project
        .read_dir(path)
        .map_err(|e| format!("cannot list {path}: {e}"))?;
    let mut names: Vec<String> = entries
        .into_iter()
        .filter(|entry| entry.kind == FileKind::Dir)
        .filter_map(|entry| entry.name.into_string().ok())
        .filter(|name| is_valid_container_name(name) && !IGNORED_DIRS.contains(&name.as_str()))
        .map(|name| match dir {
            "" => name,
            _ => format!("{dir}/{name}"),
        })
        .collect();
    names.sort();
    Ok(names)
}

/// Returns `true` if a directory name is also a valid container name. This excludes hidden directories.
fn is_valid_container_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed)
}
