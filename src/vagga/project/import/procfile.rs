//! Translates a Procfile into a service group with one service per line. The services run in the container
//! for the project's language.

use sys::path::ConfinedRootDir;
use vagga_base::environ_file;
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};
use vagga_compose::ConfigImportWarning;
use vagga_compose::files::read_project_file;
use vagga_compose::variables::{InterpolationContext, dotenv};

use super::compose::{entry, group_entry, service_entry};
use crate::config::compose_definitions::service_group;
use crate::config::{CommandScriptOrArgv, ProjectCommandConfig, ServiceSpec};
use crate::import::{GeneratedVaggaConfig, language};

/// The value of `PORT` for the first process in a Procfile, and the increment for each further process.
/// Foreman uses the same values.
const PORT_BASE_AND_STEP: (u32, u32) = (5000, 100);
/// Pairs of a name and a value, such as environment variables or Procfile processes.
type NameValuePairs = Vec<(String, String)>;

/// The Procfile process type that runs once per release instead of alongside the other processes.
const RELEASE_PROCESS: &str = "release";

/// Generates a `vagga.yaml` from a Procfile.
///
/// An error is a single line that starts with the location of the problem.
pub fn translate(project: &ConfinedRootDir, file: &str) -> Result<GeneratedVaggaConfig, String> {
    let text = read_project_file(project, file)?.ok_or_else(|| format!("{file}: no such file"))?;
    let processes = parse(&text).map_err(|(line, reason)| format!("{file}:{line}: {reason}"))?;
    let mut draft = language::detect(project)?.ok_or_else(|| {
        let signs = crate::importable::MARKER_FILES.join(", ");
        format!(
            "{file}: cannot detect the project's language; add one of these files, which may be empty: \
             {signs}"
        )
    })?;
    let mut notes = Vec::new();
    let (environ_file_entry, environ) = load_dotenv(project, &mut notes)?;
    let (release_processes, running): (Vec<_>, Vec<_>) = processes
        .into_iter()
        .partition(|(name, _)| name == RELEASE_PROCESS);
    let container = draft.containers.first_mut();
    let name = container
        .as_ref()
        .map_or(String::new(), |entry| entry.key.clone());
    if let Some(GeneratedYamlValue::Map(keys)) = container.map(|entry| &mut entry.value) {
        keys.extend(environ_file_entry);
    }
    let process = |text: String| ServiceSpec {
        container: name.clone(),
        run: CommandScriptOrArgv::Shell(text),
        environ: environ.iter().cloned().collect(),
        ..ServiceSpec::default()
    };
    let mut children = Vec::new();
    for ((name, text), number) in running.into_iter().zip(0..) {
        let mut spec = process(text);
        let port = PORT_BASE_AND_STEP.0 + PORT_BASE_AND_STEP.1 * number;
        spec.environ.entry("PORT".into()).or_insert(port.to_string());
        children.push(service_entry(&name, spec)?);
    }
    let mut group = service_group(format!("Run the processes of {file}"));
    group.common.prerequisites.clone_from(&draft.prerequisites);
    let children = GeneratedYamlMappingEntry::new("children", GeneratedYamlValue::Map(children));
    let mut commands = vec![group_entry("up", group, children)?];
    for (name, text) in release_processes {
        commands.push(entry(&name, &ProjectCommandConfig::Command(process(text)))?);
    }
    let used_names: Vec<String> = commands.iter().map(|entry| entry.key.clone()).collect();
    draft.commands.retain(|entry| !used_names.contains(&entry.key));
    draft.commands.splice(0..0, commands);
    let mut comments = vec![
        format!("Generated from {file} by `vagga import`. You can edit this file freely."),
        "`vagga up` runs all processes. Each gets its own PORT environment variable, as with foreman.".into(),
    ];
    comments.extend(notes.iter().map(ConfigImportWarning::to_line));
    Ok(GeneratedVaggaConfig {
        text: draft.render(comments),
        notes: notes.iter().map(ConfigImportWarning::to_line).collect(),
        first_command: "vagga up".into(),
        ..GeneratedVaggaConfig::default()
    })
}

/// Loads the project's `.env` file. If vagga would parse the file as Foreman does, returns an `environ-file`
/// entry that refers to it. Otherwise returns the variables that the file defines.
fn load_dotenv(
    project: &ConfinedRootDir,
    notes: &mut Vec<ConfigImportWarning>,
) -> Result<(Option<GeneratedYamlMappingEntry>, NameValuePairs), String> {
    const FILE: &str = ".env";
    let Some(text) = read_project_file(project, FILE)? else {
        return Ok((None, Vec::new()));
    };
    let assignments = dotenv::parse(&text, &InterpolationContext::default().scope())
        .map_err(|(line, reason)| format!("{FILE}:{line}: {reason}"))?;
    if !text.contains('$') && environ_file::parse(text.as_bytes()).is_ok() {
        let environ_file_entry =
            GeneratedYamlMappingEntry::new("environ-file", GeneratedYamlValue::text(format!("/work/{FILE}")));
        return Ok((Some(environ_file_entry), Vec::new()));
    }
    notes.push(ConfigImportWarning::new(
        FILE,
        "its values were copied here; update them with that file, and do not publish vagga.yaml if they \
         are secrets",
    ));
    let pairs = assignments.into_iter().filter_map(|a| Some((a.name, a.value?)));
    Ok((None, pairs.collect()))
}

/// Parses lines of the form `NAME: COMMAND`, skipping comments and empty lines.
fn parse(text: &str) -> Result<NameValuePairs, (usize, String)> {
    let mut processes = NameValuePairs::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let is_valid_name = |name: &str| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        };
        let found = line
            .split_once(':')
            .map(|(name, command)| (name.trim(), command.trim()));
        let (name, command) = found
            .filter(|(name, command)| !name.is_empty() && is_valid_name(name) && !command.is_empty())
            .ok_or_else(|| (number + 1, format!("expected NAME: COMMAND, found {line:?}")))?;
        if processes.iter().any(|(existing, _)| existing == name) {
            return Err((
                number + 1,
                format!("duplicate process {name:?}; rename or remove one of them"),
            ));
        }
        processes.push((name.into(), command.into()));
    }
    if processes.is_empty() {
        Err((
            1,
            "the file defines no processes; expected lines of the form NAME: COMMAND".into(),
        ))
    } else {
        Ok(processes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_one_process_per_line() {
        let text = "# all\r\nweb: bin/serve -p $PORT # x\r\n\r\nworker-1:run: it\r\n";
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
