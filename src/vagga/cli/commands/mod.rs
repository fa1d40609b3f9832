//! vagga's built-in commands. Each file defines one command with its options, help and handler.
//!
//! To add a command, create its file, declare the module here and add it to [`ALL`] and `HELP_SECTIONS`. The
//! parser, help, shell completion, man page and listings are generated from these tables.

use common::cli::{PositionalArg, help_section, positional};

use super::table::CONTAINERS;

// Shared imports for the command modules.
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::VaggaProject;
use vagga_project::storage::ProjectStorage;

use super::builtin::{BuiltinCommand, Handler};
use super::{names, output};

pub mod application;
mod base_dir;
pub mod build;
mod build_shell;
mod capsule;
mod check;
mod check_overlayfs_support;
mod clean;
mod compgen;
mod completion;
mod config;
mod cp;
mod create_netns;
pub mod deploy;
mod destroy_netns;
mod doctor;
pub mod down;
mod dump_config;
mod exec;
mod export_oci;
mod hardlink;
mod help;
mod import;
mod init;
mod init_storage_dir;
mod kill;
mod layers;
mod list;
mod logs;
mod ls;
mod man;
mod network;
mod pack_image;
mod port;
mod ps;
mod ps_format;
mod push_image;
mod relative_work_dir;
mod restart;
mod restore;
mod rm;
mod run;
mod run_in_netns;
mod run_options;
mod schema;
mod secret;
mod start;
mod stop;
mod to_lithos;
mod top;
mod update_symlinks;
mod verify;
mod version;
mod version_hash;

/// All built-in commands, in the order in which shell completion offers them.
pub const ALL: &[BuiltinCommand] = &[
    build::COMMAND,
    build_shell::COMMAND,
    clean::COMMAND,
    create_netns::COMMAND,
    destroy_netns::COMMAND,
    init_storage_dir::COMMAND,
    list::COMMAND,
    pack_image::COMMAND,
    push_image::COMMAND,
    run::COMMAND,
    run_in_netns::COMMAND,
    version_hash::COMMAND,
    check_overlayfs_support::COMMAND,
    base_dir::COMMAND,
    relative_work_dir::COMMAND,
    update_symlinks::COMMAND,
    ps::COMMAND,
    ls::COMMAND,
    top::COMMAND,
    top::STATS,
    logs::COMMAND,
    exec::COMMAND,
    cp::COMMAND,
    restart::COMMAND,
    start::COMMAND,
    start::WATCH,
    kill::COMMAND,
    port::COMMAND,
    stop::COMMAND,
    down::COMMAND,
    rm::COMMAND,
    build::PULL,
    help::COMMAND,
    doctor::COMMAND,
    dump_config::COMMAND,
    export_oci::COMMAND,
    to_lithos::COMMAND,
    deploy::COMMAND,
    secret::COMMAND,
    application::RELEASES,
    application::ROLLBACK,
    application::BACKUP,
    application::BACKUPS,
    restore::COMMAND,
    layers::COMMAND,
    check::COMMAND,
    config::COMMAND,
    import::COMMAND,
    init::COMMAND,
    schema::COMMAND,
    hardlink::COMMAND,
    verify::COMMAND,
    network::COMMAND,
    capsule::COMMAND,
    compgen::COMMAND,
    completion::COMMAND,
    man::COMMAND,
    version::COMMAND,
];

/// The sections of `vagga help --all`, with the most common tasks first.
pub const HELP_SECTIONS: &[(&str, &[BuiltinCommand])] = &[
    (
        "Commands for everyday use",
        &[
            init::COMMAND,
            import::COMMAND,
            run::COMMAND,
            build::COMMAND,
            build::PULL,
            list::COMMAND,
            clean::COMMAND,
            check::COMMAND,
            config::COMMAND,
            doctor::COMMAND,
            help::COMMAND,
        ],
    ),
    (
        "Commands for running services",
        &[
            ps::COMMAND,
            ls::COMMAND,
            top::COMMAND,
            top::STATS,
            logs::COMMAND,
            exec::COMMAND,
            cp::COMMAND,
            restart::COMMAND,
            start::COMMAND,
            start::WATCH,
            kill::COMMAND,
            port::COMMAND,
            stop::COMMAND,
            down::COMMAND,
            rm::COMMAND,
        ],
    ),
    (
        "Commands for deploying and exporting",
        &[
            deploy::COMMAND,
            secret::COMMAND,
            application::RELEASES,
            application::ROLLBACK,
            application::PORT_FORWARD,
            application::CANCEL,
            application::BACKUP,
            application::BACKUPS,
            restore::COMMAND,
            application::SET_ASIDE,
            to_lithos::COMMAND,
            export_oci::COMMAND,
            pack_image::COMMAND,
            push_image::COMMAND,
        ],
    ),
    (
        "Commands for images and storage",
        &[
            layers::COMMAND,
            version_hash::COMMAND,
            verify::COMMAND,
            hardlink::COMMAND,
            init_storage_dir::COMMAND,
            build_shell::COMMAND,
            check_overlayfs_support::COMMAND,
        ],
    ),
    (
        "Commands for network testing",
        &[
            network::COMMAND,
            create_netns::COMMAND,
            destroy_netns::COMMAND,
            run_in_netns::COMMAND,
        ],
    ),
    (
        "Commands for shells, editors and scripts",
        &[
            completion::COMMAND,
            man::COMMAND,
            version::COMMAND,
            schema::COMMAND,
            dump_config::COMMAND,
            base_dir::COMMAND,
            relative_work_dir::COMMAND,
            update_symlinks::COMMAND,
            capsule::COMMAND,
            compgen::COMMAND,
        ],
    ),
];

/// Returns the sections of `vagga help --all` that list the built-in commands.
pub fn help_sections() -> String {
    let sections = HELP_SECTIONS.iter().map(|(title, builtins)| {
        help_section(
            title,
            builtins.iter().map(|builtin| (builtin.name, builtin.about)),
        )
    });
    sections.collect()
}

/// The container name argument that many commands share.
const CONTAINER: PositionalArg = positional("container")
    .help("Name of the container")
    .complete(CONTAINERS);

/// Returns true if the first argument requests the help. Used by commands that parse their own arguments.
pub fn is_help_request(args: &[String]) -> bool {
    args.first()
        .is_some_and(|a| ["-h", "--help", common::cli::help_screen::FULL_HELP_OPTION].contains(&a.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_builtin_has_help_and_is_listed_once() {
        let all = help_sections();
        for b in ALL {
            let rows = all
                .lines()
                .filter(|line| line.strip_prefix("  ").and_then(|row| row.split(' ').next()) == Some(b.name));
            assert_eq!(rows.count(), 1, "{}", b.name);
            assert!(b.help(&[]).contains("\nExamples:\n  vagga "), "{}", b.name);
        }
        assert!(all.starts_with("\nCommands for everyday use:\n  init "));
        assert!(all.contains("\n  pack_image            Write a container's image as a tar archive\n"));
        assert!(all.lines().all(|l| l.len() <= 79), "{all}");
    }

    #[test]
    fn examples_are_valid_command_lines() {
        // Skip `_compgen`, because its arguments are the words of another command line and it has no options
        // of its own.
        for builtin in ALL
            .iter()
            .chain(application::WITH_ON)
            .filter(|builtin| builtin.name != compgen::COMMAND.name)
        {
            for example in builtin.examples {
                let words = example.split(' ').take_while(|word| !["|", ">"].contains(word));
                let mut words: Vec<String> = words.map(String::from).collect();
                let mut builtin = builtin;
                if words.get(2).is_some_and(|word| word == "--on") {
                    words.drain(2..4);
                    builtin = application::WITH_ON
                        .iter()
                        .find(|other| other.name == builtin.name)
                        .unwrap();
                }
                assert_eq!(
                    [&words[0], words[1].trim_start_matches('_')],
                    ["vagga", builtin.name]
                );
                assert!(builtin.read::<()>(&words[2..]).is_ok(), "{example}");
            }
        }
    }
}
