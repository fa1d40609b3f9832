//! Exports the `init-command` of persistent volumes to lithos.
//!
//! Each exported long-running process initializes its own empty volumes before its program starts. The
//! operator therefore does not have to run commands in a particular order, and a server never starts during
//! initialization.

use std::path::{Path, PathBuf};

use common::escape::shell_quote_if_needed;
use common::service::{PersistentVolumeOptions, ServiceSpec};
use sys::path::ConfinedRootDir;
use vagga_project::config::{
    CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, VaggaContainerConfig, VaggaVolumeConfig,
    references,
};

/// The shell that checks whether a volume is empty and runs its init command.
pub const SHELL: &str = "/bin/sh";

/// A command that initializes a persistent volume.
pub struct VolumeInitCommand<'a> {
    pub mount_point: &'a Path,
    /// Name of the command.
    pub command: &'a str,
    /// The configuration of the init command. `None` if the process that is exported to lithos cannot run the
    /// command before its own program, for example because the command needs a different user or container.
    pub info: Option<&'a ServiceSpec>,
}

/// Returns the persistent volumes of a process with their mount points.
pub fn persistent_volumes<'a>(
    container: &'a VaggaContainerConfig,
    info: &'a ServiceSpec,
) -> impl Iterator<Item = (&'a PathBuf, &'a PersistentVolumeOptions)> {
    let container_volumes = container
        .volumes
        .iter()
        .filter(|(point, _)| !info.volumes.contains_key(*point));
    container_volumes
        .chain(&info.volumes)
        .filter_map(|(point, volume)| match volume {
            VaggaVolumeConfig::Persistent(volume) => Some((point, volume)),
            _ => None,
        })
}

/// Returns the init commands for the persistent volumes of a process.
pub fn init_commands<'a>(
    config: &'a ProjectConfig,
    container: &'a VaggaContainerConfig,
    info: &'a ServiceSpec,
    image: &ConfinedRootDir,
) -> Vec<VolumeInitCommand<'a>> {
    let has_shell = image.exists(SHELL);
    let commands = persistent_volumes(container, info).filter_map(|(point, volume)| {
        let configured = volume.init_command.as_deref();
        let command = configured.or_else(|| references::init_commands(config, &volume.name).next())?;
        let inline_info = match config.commands.get(command)? {
            ProjectCommandConfig::Command(init) => Some(init).filter(|init| {
                let is_same_mount = |(other_point, other): (&PathBuf, &PersistentVolumeOptions)| {
                    other_point == point && other.name == volume.name
                };
                let ids = |info: &ServiceSpec| (info.user_id, info.group_id);
                has_shell
                    && init.container == info.container
                    && !matches!(init.run, CommandScriptOrArgv::Image(_))
                    && ids(init) == ids(info)
                    && init
                        .environ
                        .iter()
                        .all(|(name, value)| info.environ.get(name) == Some(value))
                    && persistent_volumes(container, init).any(is_same_mount)
            }),
            _ => None,
        };
        Some(VolumeInitCommand {
            mount_point: point,
            command,
            info: inline_info,
        })
    });
    commands.collect()
}

/// Wraps `argv` in a shell script that first runs the init command of each empty volume.
pub fn wrap_with_init_commands(init_commands: &[(&Path, Vec<String>)], argv: Vec<String>) -> Vec<String> {
    if init_commands.is_empty() {
        return argv;
    }
    let mut script = String::new();
    for (point, init_argv) in init_commands {
        let words: Vec<String> = init_argv.iter().map(|word| shell_quote_if_needed(word)).collect();
        let point = shell_quote_if_needed(&point.display().to_string());
        script += &format!("[ \"$(ls -A {point})\" ] || {} || exit; ", words.join(" "));
    }
    let shell = [SHELL, "-c", &format!("{script}exec \"$@\""), "--"];
    shell.into_iter().map(String::from).chain(argv).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn init_command_runs_once_before_the_program() {
        let dir = std::env::temp_dir().join(format!("filling it's {}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let words = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let init_argv = words(&[
            "/bin/sh",
            "-c",
            "echo \"a 'b'\" >> \"$1/data\"",
            "--",
            dir.to_str().unwrap(),
        ]);
        let program = words(&["/bin/cat", dir.join("data").to_str().unwrap()]);
        assert_eq!(wrap_with_init_commands(&[], program.clone()), program);
        let argv = wrap_with_init_commands(&[(&dir, init_argv)], program);
        for _ in 0..2 {
            let output = Command::new(&argv[0]).args(&argv[1..]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), "a 'b'\n");
        }
        fs::remove_dir_all(&dir).unwrap();
        // If the init command fails, the program does not start.
        fs::create_dir(&dir).unwrap();
        let argv = wrap_with_init_commands(
            &[(&dir, words(&["/bin/sh", "-c", "exit 3"]))],
            words(&["/bin/true"]),
        );
        let status = Command::new(&argv[0]).args(&argv[1..]).status().unwrap();
        assert_eq!(status.code(), Some(3));
        fs::remove_dir(&dir).unwrap();
    }
}
