//! Recognizes the images that start as root and then switch to another user, which fails in single-ID mode.
//!
//! An image does not declare this. The check covers the two conventions of official images, and any other program
//! fails at its start with its own message.

use std::io::Read;
use std::path::Path;

use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec};
use vagga_project::storage::{ContainerImage, ImageStartupConfig};

use super::image_command;

/// Programs with which an entry point drops its privileges.
const SWITCHING_PROGRAMS: [&str; 5] = ["gosu", "su-exec", "setpriv", "runuser", "s6-setuidgid"];
/// Servers whose workers run as another user.
const SWITCHING_SERVERS: [&str; 4] = ["nginx", "php-fpm", "apache2-foreground", "httpd-foreground"];
const PROGRAM_DIRS: [&str; 3] = ["/usr/local/bin", "/usr/bin", "/bin"];
const MAX_SCRIPT_BYTES: u64 = 256 << 10;

/// Fails if the service `name` would switch to a user that `maps` lacks.
pub fn check(
    name: &str,
    info: &ServiceSpec,
    image: &ContainerImage,
    maps: &ContainerIdMaps,
) -> Result<(), VaggaError> {
    if !maps.is_single_id() || !matches!(info.run, CommandScriptOrArgv::Image(_)) {
        return Ok(());
    }
    let (resolved, _) = image_command::resolve(info, image, maps, &[])?;
    let (CommandScriptOrArgv::Command(argv), 0) = (&resolved.run, resolved.user_id) else {
        return Ok(());
    };
    let startup =
        ImageStartupConfig::read(&image.dir).with_path("read the entrypoint metadata of", &image.dir)?;
    let script = argv
        .first()
        .and_then(|program| read_script(image, &startup, program));
    match switching_program(argv, &startup, &script.unwrap_or_default()) {
        None => Ok(()),
        Some(program) => Err(VaggaError::new(format!(
            "{name} switches to another user through {program}, but without subordinate IDs, only ID 0 exists"
        ))
        .with_exit(exit::SETUP)
        .with_hint(ids::more_ids_hint())),
    }
}

fn read_script(image: &ContainerImage, startup: &ImageStartupConfig, program: &str) -> Option<String> {
    let root = ConfinedRootDir::open(image.root()).ok()?;
    let mut dirs = PROGRAM_DIRS.into_iter().chain([startup.work_dir.as_str()]);
    let file = dirs.find_map(|dir| root.open_read(Path::new(dir).join(program)).ok())?;
    let text = std::io::read_to_string(file.take(MAX_SCRIPT_BYTES)).ok()?;
    text.starts_with("#!").then_some(text)
}

/// `script` is the text of the first program in `argv`.
fn switching_program(argv: &[String], startup: &ImageStartupConfig, script: &str) -> Option<&'static str> {
    let is_program = |word: &str, name: &str| word.rsplit('/').next() == Some(name);
    let command = argv.strip_prefix(startup.entrypoint.as_slice()).unwrap_or(argv);
    // An entry point passes options to the image's server, and runs any other command as root, such as `psql`.
    let program = command
        .first()
        .filter(|word| !word.starts_with('-'))
        .or(startup.command.first());
    let runs_server = program == startup.command.first();
    let code = script
        .lines()
        .filter(|line| runs_server && !line.trim_start().starts_with('#'));
    let words = Vec::from_iter(code.flat_map(|line| line.split([' ', '\t', '"', '\'', '='])));
    let is_called = |name: &&str| words.iter().any(|word| is_program(word, name));
    let is_command = |name: &&str| {
        program
            .into_iter()
            .chain(argv.first())
            .any(|word| is_program(word, name))
    };
    let mut known = SWITCHING_SERVERS.into_iter().chain(SWITCHING_PROGRAMS);
    known
        .find(is_command)
        .or(SWITCHING_PROGRAMS.into_iter().find(is_called))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_server_of_an_image_switches_users() {
        let gosu = "#!/bin/sh\nexec gosu postgres \"$@\"";
        for (default, command, script, expected) in [
            ("postgres", "postgres", gosu, Some("gosu")),
            ("postgres", "-c", gosu, Some("gosu")),
            ("postgres", "psql", gosu, None),
            (
                "redis-server",
                "redis-server",
                "DROP=\"/bin/setpriv --reuid redis\"",
                Some("setpriv"),
            ),
            ("nginx", "nginx", "", Some("nginx")),
            ("php-fpm", "php", "", None),
            ("node", "node", "#!/bin/sh\n# no gosu here\nexec \"$@\"", None),
        ] {
            let startup = ImageStartupConfig {
                entrypoint: vec!["entry".into()],
                command: vec![default.into()],
                ..ImageStartupConfig::default()
            };
            assert_eq!(
                switching_program(&["entry".into(), command.into()], &startup, script),
                expected,
                "{command}"
            );
        }
    }
}
