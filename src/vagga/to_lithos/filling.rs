//! Exports the `init-command` of persistent volumes.
//!
//! A daemon initializes its own empty volumes before its program starts. The operator does not have to run
//! commands in a particular order, and a server never starts during initialization.

use std::path::{Path, PathBuf};

use crate::sys::path::Root;
use crate::vagga::config::command::CommandInfo;
use crate::vagga::config::volume::Persistent;
use crate::vagga::config::{cross, Config, Container, MainCommand, Run, Volume};

/// The shell that checks whether a volume is empty and runs its init command.
pub const SHELL: &str = "/bin/sh";

/// A command that initializes a persistent volume.
pub struct Filler<'a> {
    pub point: &'a Path,
    /// Name of the command.
    pub command: &'a str,
    /// The command's configuration, or `None` if the daemon cannot run the command itself, for example
    /// because the user or container differs.
    pub info: Option<&'a CommandInfo>,
}

/// Returns the persistent volumes of a process with their mount points.
pub fn persistent<'a>(
    container: &'a Container,
    info: &'a CommandInfo,
) -> impl Iterator<Item = (&'a PathBuf, &'a Persistent)> {
    let of_container = container
        .volumes
        .iter()
        .filter(|(point, _)| !info.volumes.contains_key(*point));
    of_container
        .chain(&info.volumes)
        .filter_map(|(point, volume)| match volume {
            Volume::Persistent(volume) => Some((point, volume)),
            _ => None,
        })
}

/// Returns the init commands for the persistent volumes of a process.
pub fn fillers<'a>(
    config: &'a Config,
    container: &'a Container,
    info: &'a CommandInfo,
    image: &Root,
) -> Vec<Filler<'a>> {
    let has_shell = image.exists(SHELL);
    let with_filler = persistent(container, info).filter_map(|(point, volume)| {
        let own = volume.init_command.as_deref();
        let command = own.or_else(|| cross::init_commands(config, &volume.name).next())?;
        let same = match config.commands.get(command)? {
            MainCommand::Command(filler) => Some(filler).filter(|filler| {
                let sees = |(at, other): (&PathBuf, &Persistent)| at == point && other.name == volume.name;
                let ids = |info: &CommandInfo| (info.user_id, info.group_id);
                has_shell
                    && filler.container == info.container
                    && !matches!(filler.run, Run::Image(_))
                    && ids(filler) == ids(info)
                    && filler
                        .environ
                        .iter()
                        .all(|(name, value)| info.environ.get(name) == Some(value))
                    && persistent(container, filler).any(sees)
            }),
            _ => None,
        };
        Some(Filler {
            point,
            command,
            info: same,
        })
    });
    with_filler.collect()
}

/// Wraps `argv` in a shell script that first runs the init command of each empty volume.
pub fn after(fillings: &[(&Path, Vec<String>)], argv: Vec<String>) -> Vec<String> {
    if fillings.is_empty() {
        return argv;
    }
    let mut script = String::new();
    for (point, filler) in fillings {
        let words: Vec<String> = filler.iter().map(|word| quoted(word)).collect();
        let point = quoted(&point.display().to_string());
        script += &format!("[ \"$(ls -A {point})\" ] || {} || exit; ", words.join(" "));
    }
    let shell = [SHELL, "-c", &format!("{script}exec \"$@\""), "--"];
    shell.into_iter().map(String::from).chain(argv).collect()
}

/// Quotes `word` for a POSIX shell if it needs quoting.
pub fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@,=".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::process::Command;

    #[test]
    fn data_are_made_once_and_before_the_program() {
        let dir = std::env::temp_dir().join(format!("filling it's {}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let words = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let filler = words(&[
            "/bin/sh",
            "-c",
            "echo \"a 'b'\" >> \"$1/data\"",
            "--",
            dir.to_str().unwrap(),
        ]);
        let program = words(&["/bin/cat", dir.join("data").to_str().unwrap()]);
        assert_eq!(after(&[], program.clone()), program);
        let argv = after(&[(&dir, filler)], program);
        for _ in 0..2 {
            let done = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
            assert_eq!(String::from_utf8(done.stdout).unwrap(), "a 'b'\n");
        }
        fs::remove_dir_all(&dir).unwrap();
        // If the init command fails, the program does not start.
        fs::create_dir(&dir).unwrap();
        let argv = after(
            &[(&dir, words(&["/bin/sh", "-c", "exit 3"]))],
            words(&["/bin/true"]),
        );
        let status = Command::new(&argv[0]).args(&argv[1..]).status().unwrap();
        assert_eq!(status.code(), Some(3));
        fs::remove_dir(&dir).unwrap();
    }
}
