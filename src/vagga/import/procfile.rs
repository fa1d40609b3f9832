//! Translates a Procfile into a service group with one service per line. The services run in the container
//! for the project's language.

use crate::sys::path::Root;
use crate::vagga::import::interpolate::VariableMap;
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::{dotenv, language, read, Note, Written};
use crate::vagga::run::decide::environ_file;

/// The `PORT` of the first process and the increment for each further process. Foreman uses the same values.
const PORT: (u32, u32) = (5000, 100);
/// Pairs of a name and a value, such as environment variables or Procfile processes.
type Pairs = Vec<(String, String)>;

/// The process type that runs once per release instead of alongside the other processes.
const RELEASE: &str = "release";

/// Generates a `vagga.yaml` from a Procfile.
///
/// An error is a single line that starts with the location of the problem.
pub fn translate(project: &Root, file: &str) -> Result<Written, String> {
    let text = read(project, file)?.ok_or_else(|| format!("{file}: no such file"))?;
    let processes = parse(&text).map_err(|(line, why)| format!("{file}:{line}: {why}"))?;
    let mut draft = language::detect(project)?.ok_or_else(|| {
        let signs = language::SIGNS.join(", ");
        format!(
            "{file}: cannot detect the project's language; add one of these files, which may be empty: \
             {signs}"
        )
    })?;
    let mut notes = Vec::new();
    let (kept, environ) = variables(project, &mut notes)?;
    let (released, running): (Vec<_>, Vec<_>) = processes.into_iter().partition(|(name, _)| name == RELEASE);
    let container = draft.containers.first_mut();
    let name = container
        .as_ref()
        .map_or(String::new(), |entry| entry.key.clone());
    if let Some(Yaml::Map(keys)) = container.map(|entry| &mut entry.value) {
        keys.extend(kept);
    }
    let process = |text: &str, own: Vec<(String, String)>| {
        let mut keys = vec![
            Entry::new("container", Yaml::text(&name)),
            Entry::new("run", Yaml::text(text)),
        ];
        if !own.is_empty() {
            keys.push(Entry::new("environ", Yaml::pairs(own)));
        }
        Yaml::tagged("Command", Yaml::Map(keys))
    };
    let has_port = environ.iter().any(|(name, _)| name == "PORT");
    let children = running.iter().zip(0..).map(|((name, text), number)| {
        let port = ("PORT".to_string(), (PORT.0 + PORT.1 * number).to_string());
        let own = environ
            .iter()
            .cloned()
            .chain((!has_port).then_some(port))
            .collect();
        Entry::new(name, process(text, own))
    });
    let mut group = vec![Entry::new(
        "description",
        Yaml::text(format!("Run the processes of {file}")),
    )];
    if !draft.before.is_empty() {
        group.push(Entry::new("prerequisites", Yaml::texts(&draft.before)));
    }
    group.push(Entry::new("children", Yaml::Map(children.collect())));
    let mut commands = vec![Entry::new("up", Yaml::tagged("Supervise", Yaml::Map(group)))];
    commands.extend(
        released
            .iter()
            .map(|(name, text)| Entry::new(name, process(text, environ.clone()))),
    );
    let taken: Vec<String> = commands.iter().map(|entry| entry.key.clone()).collect();
    draft.commands.retain(|entry| !taken.contains(&entry.key));
    draft.commands.splice(0..0, commands);
    let mut comments = vec![
        format!("Generated from {file} by `vagga _import`. You can edit this file freely."),
        "`vagga up` runs all processes. Each gets its own PORT environment variable, as with foreman.".into(),
    ];
    comments.extend(notes.iter().map(Note::line));
    Ok(Written {
        text: draft.text(comments),
        notes: notes.iter().map(Note::line).collect(),
        first: "vagga up".into(),
        short_name: None,
    })
}

/// Returns an `environ-file` entry for `.env` if vagga would parse the file as Foreman does. Otherwise
/// returns the file's values.
fn variables(project: &Root, notes: &mut Vec<Note>) -> Result<(Option<Entry>, Pairs), String> {
    const FILE: &str = ".env";
    let Some(text) = read(project, FILE)? else {
        return Ok((None, Vec::new()));
    };
    let all = dotenv::parse(&text, &VariableMap::default())
        .map_err(|(line, why)| format!("{FILE}:{line}: {why}"))?;
    if !text.contains('$') && environ_file::parse(text.as_bytes()).is_ok() {
        let kept = Entry::new("environ-file", Yaml::text(format!("/work/{FILE}")));
        return Ok((Some(kept), Vec::new()));
    }
    notes.push(Note::new(
        FILE,
        "its values were copied here; if you change that file, update them too",
    ));
    let pairs = all.into_iter().filter_map(|a| Some((a.name, a.value?)));
    Ok((None, pairs.collect()))
}

/// Parses lines of the form `NAME: COMMAND`, skipping comments and empty lines.
fn parse(text: &str) -> Result<Pairs, (usize, String)> {
    let mut all = Pairs::new();
    for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let fits = |name: &str| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        };
        let found = line
            .split_once(':')
            .map(|(name, command)| (name.trim(), command.trim()));
        let (name, command) = found
            .filter(|(name, command)| !name.is_empty() && fits(name) && !command.is_empty())
            .ok_or_else(|| (number + 1, format!("expected NAME: COMMAND, found {line:?}")))?;
        if all.iter().any(|(known, _)| known == name) {
            return Err((number + 1, format!("duplicate process {name:?}")));
        }
        all.push((name.into(), command.into()));
    }
    match all.is_empty() {
        true => Err((
            1,
            "the file defines no processes; expected lines of the form NAME: COMMAND".into(),
        )),
        false => Ok(all),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_processes() {
        let text = "\u{feff}# all\r\nweb: bin/serve -p $PORT # x\r\n\r\nworker-1:run: it\r\n";
        let pair = |a: &str, b: &str| (a.to_string(), b.to_string());
        assert_eq!(
            parse(text).unwrap(),
            [pair("web", "bin/serve -p $PORT # x"), pair("worker-1", "run: it")]
        );
        for (text, line) in [
            ("web: a\nb", 2),
            ("a b: c", 1),
            ("a:\n", 1),
            ("a: b\na: c", 2),
            ("", 1),
        ] {
            assert_eq!(parse(text).unwrap_err().0, line, "{text}");
        }
    }
}
