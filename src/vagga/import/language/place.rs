//! Finds the components of a project: the languages used in its root directory and in its subdirectories.

use crate::sys::fs::Kind;
use crate::sys::path::Root;
use crate::vagga::import::read;

use super::SIGNS;

/// Directories that are not searched, because manifests in them do not belong to a project component.
const PASSED_BY: [&str; 14] = [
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
/// Maximum number of components that get a container. Larger configurations are easier to write by hand.
const MOST: usize = 8;

/// A directory of the project, together with one language detected in it.
#[derive(Debug, Clone)]
pub struct Place<'a> {
    project: &'a Root,
    /// The directory, relative to the project root. Empty for the root itself.
    pub dir: String,
    /// The file that identified the language, such as `Cargo.toml`.
    pub sign: &'static str,
}

impl Place<'_> {
    /// Returns the project-relative path of `file` in this component, as build steps expect it.
    pub fn path(&self, file: &str) -> String {
        match self.dir.as_str() {
            "" => file.into(),
            dir => format!("{dir}/{file}"),
        }
    }

    /// Returns `true` if the component contains `file`.
    pub fn has(&self, file: &str) -> bool {
        self.project.read_inside(self.path(file)).is_ok()
    }

    /// Returns `true` if the component contains the directory `dir`.
    pub fn has_dir(&self, dir: &str) -> bool {
        self.project.read_dir(self.path(dir)).is_ok()
    }

    /// Returns the first of `files` that exists in the component.
    pub fn first(&self, files: &[&'static str]) -> Option<&'static str> {
        files.iter().copied().find(|file| self.has(file))
    }

    /// Reads `file` from the component. A missing file yields an empty string.
    pub fn text(&self, file: &str) -> Result<String, String> {
        Ok(read(self.project, &self.path(file))?.unwrap_or_default())
    }

    /// Returns the name for the component's container: its directory name, or the language name for the
    /// project root.
    pub fn name(&self) -> &str {
        match self.dir.rsplit('/').next().unwrap_or_default() {
            "" => family(self.sign),
            dir => dir,
        }
    }
}

/// Returns the name of the language that `marker_file` identifies.
pub fn family(sign: &str) -> &'static str {
    match sign {
        "pyproject.toml" | "requirements.txt" | "Pipfile" => "python",
        "package.json" => "node",
        "Cargo.toml" => "rust",
        "go.mod" => "go",
        "Gemfile" => "ruby",
        "composer.json" => "php",
        _ => "app",
    }
}

/// Finds all components, starting with the project root. A language found in the root is ignored in
/// subdirectories, because its tools handle workspaces themselves.
pub fn all(project: &Root) -> Result<Vec<Place<'_>>, String> {
    let mut places = of(project, "");
    let above: Vec<&str> = places.iter().map(|place| family(place.sign)).collect();
    let mut below = Vec::new();
    for dir in directories(project, "")? {
        let mut here = of(project, &dir);
        if here.is_empty() {
            for deeper in directories(project, &dir)? {
                here.extend(of(project, &deeper));
            }
        }
        below.extend(here);
    }
    below.retain(|place| !above.contains(&family(place.sign)));
    places.extend(below);
    // A Dockerfile probably builds the same project, so it is used only if no language was detected.
    if places.iter().any(|place| place.sign != "Dockerfile") {
        places.retain(|place| place.sign != "Dockerfile");
    }
    places.truncate(MOST);
    Ok(places)
}

/// Returns one component for each language detected in `dir`.
fn of<'a>(project: &'a Root, dir: &str) -> Vec<Place<'a>> {
    let mut places: Vec<Place<'_>> = Vec::new();
    for sign in SIGNS {
        let place = Place {
            project,
            dir: dir.into(),
            sign,
        };
        let is_known = places.iter().any(|other| family(other.sign) == family(sign));
        if !is_known && place.has(sign) && (dir.is_empty() || sign != "Dockerfile") {
            places.push(place);
        }
    }
    places
}

fn directories(project: &Root, dir: &str) -> Result<Vec<String>, String> {
    let path = if dir.is_empty() { "." } else { dir };
    let entries = project.read_dir(path).map_err(|e| format!("{path}: {e}"))?;
    let mut names: Vec<String> = entries
        .into_iter()
        .filter(|entry| entry.kind == Kind::Dir)
        .filter_map(|entry| entry.name.into_string().ok())
        .filter(|name| is_plain(name) && !PASSED_BY.contains(&name.as_str()))
        .map(|name| match dir {
            "" => name,
            _ => format!("{dir}/{name}"),
        })
        .collect();
    names.sort();
    Ok(names)
}

/// Returns `true` if a directory name is also a valid container name. This excludes hidden directories.
fn is_plain(name: &str) -> bool {
    let is_fine = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_fine)
}
