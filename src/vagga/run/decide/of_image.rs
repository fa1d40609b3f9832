//! Resolves `run: !Image` to an ordinary command, using the entrypoint metadata of an OCI image or
//! Dockerfile.

use std::path::Path;

use crate::sys::path::Root;
use crate::vagga::account::Account;
use crate::vagga::config::command::OfImage;
use crate::vagga::config::{CommandInfo, Run};
use crate::vagga::failure::{exit, Failure, IoContext};
use crate::vagga::ids::IdMaps;
use crate::vagga::storage::{Image, Startup};

/// Fills in the program, working directory and user of a command from its image. Settings of the command take
/// precedence. Returns the resolved command and the remaining arguments.
///
/// Fails with exit code 124 if the image defines no program or refers to a user that does not exist in it.
pub fn said(
    info: &CommandInfo,
    image: &Image,
    maps: &IdMaps,
    arguments: &[String],
) -> Result<(CommandInfo, Vec<String>), Failure> {
    let Run::Image(wanted) = &info.run else {
        return Ok((info.clone(), arguments.to_vec()));
    };
    let startup = Startup::read(&image.dir).at("read the entrypoint metadata of", &image.dir)?;
    let words = words(wanted, &startup, arguments);
    if words.is_empty() {
        let text = format!(
            "the image of container {:?} has no entrypoint or command",
            info.container
        );
        let hint = format!(
            "set the program in `run`; if vagga 0.9 or earlier built the image, rebuild it with `vagga \
             _build --force {}`",
            info.container
        );
        return Err(Failure::new(text).with_exit(exit::SETUP).with_hint(hint));
    }
    let mut said = CommandInfo {
        run: Run::Command(words),
        ..info.clone()
    };
    said.work_dir
        .get_or_insert_with(|| match startup.work_dir.as_str() {
            "" => "/".into(),
            dir => Path::new("/").join(dir),
        });
    let is_given = (info.user_id, info.group_id, info.external_user_id) != (0, 0, None);
    let user = wanted.user.as_ref().unwrap_or(&startup.user);
    if !is_given && !user.is_empty() {
        let root = Root::open(image.root()).at("open", image.root())?;
        let person = Account::find(&root, user).map_err(|why| {
            Failure::new(format!("container {:?}: {why}", info.container)).with_exit(exit::SETUP)
        })?;
        become_user(&mut said, person, maps);
    }
    Ok((said, Vec::new()))
}

/// Combines the entrypoint and the command in the same way as Docker.
fn words(wanted: &OfImage, startup: &Startup, arguments: &[String]) -> Vec<String> {
    let command = match (arguments, &wanted.command, &wanted.entrypoint) {
        ([_, ..], _, _) => arguments,
        ([], Some(command), _) => command,
        ([], None, Some(_)) => &[],
        ([], None, None) => &startup.command,
    };
    let entrypoint = wanted.entrypoint.as_ref().unwrap_or(&startup.entrypoint);
    entrypoint.iter().chain(command).cloned().collect()
}

fn become_user(info: &mut CommandInfo, person: Account, maps: &IdMaps) {
    info.user_id = person.uid;
    if maps.is_single() {
        // The program sees the UID that it expects, but its files belong to the only mapped ID.
        info.external_user_id = (person.uid != 0).then_some(0);
        return;
    }
    info.group_id = person.gid;
    info.supplementary_gids = person.groups;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(words: &[&str]) -> Vec<String> {
        words.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn words_are_put_together_as_by_docker() {
        let startup = Startup {
            entrypoint: list(&["entry"]),
            command: list(&["serve"]),
            ..Startup::default()
        };
        let own = OfImage::default();
        let command = OfImage {
            command: Some(list(&["migrate"])),
            ..OfImage::default()
        };
        let entrypoint = OfImage {
            entrypoint: Some(list(&["sh"])),
            ..OfImage::default()
        };
        assert_eq!(words(&own, &startup, &[]), ["entry", "serve"]);
        assert_eq!(words(&own, &startup, &list(&["x"])), ["entry", "x"]);
        assert_eq!(words(&command, &startup, &[]), ["entry", "migrate"]);
        assert_eq!(words(&command, &startup, &list(&["x"])), ["entry", "x"]);
        assert_eq!(words(&entrypoint, &startup, &[]), ["sh"]);
        assert_eq!(words(&own, &Startup::default(), &[]), [""; 0]);
    }
}
