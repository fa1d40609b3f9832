//! Implements `vagga --on APP _secret`, which encrypts a value and stores it in the deploy file.

use std::io::{self, IsTerminal, Read, Write};
use std::process::Stdio;

use nix::sys::termios::{tcgetattr, tcsetattr, LocalFlags, SetArg, SpecialCharacterIndices};

use super::deploy_file::ApplicationDeployFile;
use super::verwalter::VerwalterInvocation;
use crate::vagga::config::VaggaProject;
use crate::vagga::failure::{exit, IoErrorContextExt, VaggaError};
use crate::vagga::fetch::digest::hex;

/// The limit of `verwalter app encrypt`.
const MAX_SECRET_BYTES: usize = 32 << 10;
const CTRL_C: u8 = 3;
const INTERRUPTED_EXIT_CODE: u8 = 130;

/// Sets the secret `name`, and returns the exit code.
pub fn set(project: &VaggaProject, application: &str, name: &str, is_random: bool) -> Result<u8, VaggaError> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.is_empty() || !name.chars().all(is_name_char) {
        // The argument may be `NAME=VALUE`, so the message does not repeat it.
        return Err(
            VaggaError::new("the name of a secret must consist of letters, digits and \"_\"")
                .with_exit(exit::USAGE)
                .with_hint(
                    "pass only the variable's name; vagga reads the value from a prompt or standard input",
                ),
        );
    }
    let verwalter = VerwalterInvocation::new(&project.settings)?;
    let file = ApplicationDeployFile::load(project, application)?;
    if file.config.environ.contains_key(name) {
        let error = file.error(
            &["environ", name],
            &format!("{name} already has an unencrypted value"),
        );
        return Err(error.with_hint("remove it from `environ` first"));
    }
    let value = match is_random {
        true => hex(&crate::sys::random::bytes::<32>().with_action("generate a secret")?).into_bytes(),
        false => read_value(name)?,
    };
    let mut command = verwalter.app("encrypt");
    command
        .arg(application)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().with_path("run", &verwalter.program)?;
    // verwalter removes one final newline. If it exits without reading, its exit code reports the failure.
    let _ = child.stdin.take().map(|mut input| input.write_all(&value));
    let output = child.wait_with_output().with_path("run", &verwalter.program)?;
    let encrypted = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() || !encrypted.starts_with("v2:") {
        let message = format!(
            "cannot encrypt {name}, so {} is unchanged; see the error above",
            file.name
        );
        return Err(VaggaError::new(message));
    }
    // The user may have edited the file during the prompt.
    let file = ApplicationDeployFile::load(project, application)?;
    let mut expected = file.config.clone();
    expected.secrets.insert(name.into(), encrypted.trim().into());
    let text = with_secret(file.text.as_deref().unwrap_or_default(), name, &expected.secrets);
    if file.parse(text.as_bytes()).ok() != Some(expected) {
        return Err(VaggaError::new(format!("cannot edit `secrets` in {}", file.name))
            .with_hint(format!("add this entry yourself: {name}: {:?}", encrypted.trim())));
    }
    file.write(&text)?;
    crate::report!(
        "wrote {name} to {}; apply it with `vagga --on {application} _deploy`",
        file.name
    );
    Ok(0)
}

fn read_value(name: &str) -> Result<Vec<u8>, VaggaError> {
    let mut value = Vec::new();
    if io::stdin().is_terminal() {
        value = prompt(name).with_action("read the secret from the terminal")?;
        if value.last() == Some(&CTRL_C) {
            return Err(VaggaError::new("interrupted").with_exit(INTERRUPTED_EXIT_CODE));
        }
    } else {
        let mut input = io::stdin().take(MAX_SECRET_BYTES as u64 + 1);
        input
            .read_to_end(&mut value)
            .with_action("read the secret from standard input")?;
    }
    let problem = match &value[..] {
        b"" | b"\n" => "is empty",
        _ if value.len() > MAX_SECRET_BYTES => "is larger than 32 KiB",
        _ if value.contains(&0) => "contains a NUL byte",
        _ => return Ok(value),
    };
    Err(VaggaError::new(format!("the value for {name} {problem}"))
        .with_hint("type the value, pipe it to standard input, or generate one with --random"))
}

/// Reads one line without echo. Ctrl-C ends the line instead of killing vagga, which must restore the echo.
fn prompt(name: &str) -> io::Result<Vec<u8>> {
    let original = tcgetattr(io::stdin())?;
    let mut hidden = original.clone();
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.control_chars[SpecialCharacterIndices::VEOL as usize] = CTRL_C;
    tcsetattr(io::stdin(), SetArg::TCSANOW, &hidden)?;
    crate::cli::output::print_stderr(&format!("Value of {name}: "));
    let mut line = vec![0; MAX_SECRET_BYTES];
    let length = io::stdin().read(&mut line);
    // Flushing keeps the other lines of a pasted value away from the shell.
    tcsetattr(io::stdin(), SetArg::TCSAFLUSH, &original)?;
    crate::report!("");
    line.truncate(length?);
    Ok(line)
}

/// Returns the deploy file `text` with the entry `name` of `secrets` set. Keeps comments and line endings.
fn with_secret(text: &str, name: &str, secrets: &std::collections::BTreeMap<String, String>) -> String {
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let (bom, text) = text.split_at(text.len() - text.trim_start_matches('\u{feff}').len());
    let mut lines: Vec<String> = text.lines().map(String::from).collect();
    let header = lines
        .iter()
        .position(|line| line.starts_with("secrets:"))
        .unwrap_or_else(|| {
            lines.push("secrets:".into());
            lines.len() - 1
        });
    let entry = |indent: &str, name: &str| format!("{indent}{name}: {:?}", secrets[name]);
    let comment = |line: &str| {
        let start = line
            .find(" #")
            .map_or(line.len(), |at| line[..at].trim_end().len());
        line[start..].to_owned()
    };
    let is_content = |line: &str| !line.trim().is_empty() && !line.trim().starts_with('#');
    let body = lines
        .iter()
        .enumerate()
        .skip(header + 1)
        .filter(|(_, line)| is_content(line));
    let body: Vec<usize> = body
        .take_while(|(_, line)| line.starts_with(' '))
        .map(|(index, _)| index)
        .collect();
    let last = body.last().copied().unwrap_or(header);
    let indent = body
        .first()
        .map_or(2, |first| lines[*first].len() - lines[*first].trim_start().len());
    let indent = " ".repeat(indent);
    let has_name = |index: &&usize| {
        let key = lines[**index].split(':').next().unwrap_or_default();
        key.trim().trim_matches(['"', '\'']) == name
    };
    if is_content(&lines[header]["secrets:".len()..]) {
        // A mapping in flow style becomes a block.
        let mut block = vec![format!("secrets:{}", comment(&lines[header]))];
        block.extend(secrets.keys().map(|name| entry("  ", name)));
        lines.splice(header..=last, block);
    } else if let Some(&index) = body.iter().find(has_name) {
        lines[index] = entry(&indent, name) + &comment(&lines[index]);
    } else {
        lines.insert(last + 1, entry(&indent, name));
    }
    format!("{bom}{}{newline}", lines.join(newline))
}
