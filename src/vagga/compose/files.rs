//! Reads the project files that a Compose file or a Procfile refers to.

use std::io::{self, Read};

use common::text;
use sys::path::{ConfinedRootDir, is_escape_error};

/// Size limit for an imported file.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Words that mark a file as a template.
const TEMPLATE_WORDS: [&str; 6] = ["example", "sample", "dist", "template", "tmpl", "tpl"];
/// Preferred names of template files that users copy to `.env`.
const ENV_TEMPLATE_NAMES: [&str; 4] = ["env.example", "example.env", "sample.env", "env.sample"];

/// Reads a text file inside the project. Returns `None` if it does not exist.
pub fn read_project_file(project: &ConfinedRootDir, path: &str) -> Result<Option<String>, String> {
    let mut bytes = Vec::new();
    let file = match project.read_inside(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) if is_escape_error(&e) => {
            return Err(format!(
                "{path}: the path points outside the project; copy the file into the project"
            ));
        }
        Err(e) => return Err(format!("cannot read {path}: {e}")),
        Ok(file) => file,
    };
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| format!("cannot read {path}: {e}"))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!(
            "{path}: the file is larger than {MAX_FILE_BYTES} bytes, which is the limit for an import; check that it \
             is the right file"
        ));
    }
    text::decode(&bytes).map(Some).map_err(|e| format!("{path}: {e}"))
}

/// Finds a template, such as `.env.example`, that the user can copy to the missing file `path`.
pub fn find_template(project: &ConfinedRootDir, path: &str) -> Option<String> {
    let dir = path
        .rsplit_once('/')
        .map_or(String::new(), |(dir, _)| format!("{dir}/"));
    let suffixed = ["example", "sample", "dist", "template"].map(|suffix| format!("{path}.{suffix}"));
    let is_dotenv = path.rsplit('/').next() == Some(".env");
    let common_names = if is_dotenv { &ENV_TEMPLATE_NAMES[..] } else { &[] };
    let common_names = common_names.iter().map(|name| format!("{dir}{name}"));
    let exists = |path: &String| read_project_file(project, path).is_ok_and(|text| text.is_some());
    let preferred = suffixed.into_iter().chain(common_names).find(exists);
    preferred.or_else(|| {
        let entries = project.read_dir(format!("./{dir}")).ok()?;
        let mut names = Vec::from_iter(entries.iter().filter_map(|entry| entry.name.to_str()));
        names.retain(|name| is_template_of(name, &path[dir.len()..]));
        names.sort_unstable();
        names.iter().map(|name| format!("{dir}{name}")).find(exists)
    })
}

/// Returns whether the file name `candidate` has the words of `name` and a template word, in any case.
fn is_template_of(candidate: &str, name: &str) -> bool {
    let words = |name: &str| {
        let words = name.split(['.', '-', '_']).filter(|word| !word.is_empty());
        Vec::from_iter(words.map(str::to_lowercase))
    };
    let (markers, others): (Vec<_>, Vec<_>) = words(candidate)
        .into_iter()
        .partition(|word| TEMPLATE_WORDS.contains(&word.as_str()));
    !markers.is_empty() && others == words(name)
}
