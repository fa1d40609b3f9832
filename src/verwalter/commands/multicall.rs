//! Selects the program that the `verwalter` executable runs, by its file name or by a subcommand.

use std::ffi::OsString;
use std::path::Path;

use common::cli::ShellCompletionKind::Words;
use common::cli::subcommand::{MulticallSubcommand, requests_documentation, run_as};
use common::cli::{
    CliOption, CliOptions, CliProgramSpec, OptionValueKind, manual, options, output, positional,
};
use nix::unistd::{AccessFlags, access, geteuid};
use verwalter_node::{daemon, render, scheduler};

use crate::{app, completion, ctl, help, on_node, plan, provision, simulate, workstation};

const NAME: &str = "verwalter";
/// `verwalter domains` means `verwalter domains list`.
const DEFAULT_VERB: &str = "list";

/// The programs that the `verwalter` executable can run as subcommands. In addition to these, every command
/// of `verwalter_ctl` is a subcommand. A name may have two words. `help` assigns each name to a group.
const SUBCOMMANDS: &[MulticallSubcommand] = &[
    MulticallSubcommand {
        name: "setup",
        about: "Turn servers into a cluster over SSH, or add and upgrade nodes",
        tool: &provision::setup::TOOL,
        main: provision::setup::main,
    },
    MulticallSubcommand {
        name: "new",
        about: "Create an application",
        tool: &workstation::new::TOOL,
        main: workstation::new::main,
    },
    MulticallSubcommand {
        name: "alerts",
        about: "List, silence or test alerts",
        tool: &workstation::node_programs::ALERTS,
        main: workstation::node_programs::alerts,
    },
    MulticallSubcommand {
        name: "read-token",
        about: "Print the token with which Prometheus reads the metrics",
        tool: &workstation::node_programs::READ_TOKEN,
        main: workstation::node_programs::read_token,
    },
    MulticallSubcommand {
        name: "console",
        about: "Open the web UI",
        tool: &workstation::console::TOOL,
        main: workstation::console::main,
    },
    MulticallSubcommand {
        name: "port-forward",
        about: "Connect a local port to a service, such as the database",
        tool: &workstation::port_forward::TOOL,
        main: workstation::port_forward::main,
    },
    MulticallSubcommand {
        name: "maintenance",
        about: "Switch an application's maintenance page on or off",
        tool: &workstation::maintenance::TOOL,
        main: workstation::maintenance::main,
    },
    MulticallSubcommand {
        name: "move",
        about: "Move an application's volumes to another node",
        tool: &workstation::data::MOVE,
        main: workstation::data::move_main,
    },
    MulticallSubcommand {
        name: "recover",
        about: "Restore an application's backup after its data node is lost",
        tool: &workstation::data::RECOVER,
        main: workstation::data::recover_main,
    },
    MulticallSubcommand {
        name: "apps",
        about: "List or remove applications",
        tool: &workstation::apps::TOOL,
        main: workstation::apps::main,
    },
    MulticallSubcommand {
        name: "domains",
        about: "List, add or remove domains",
        tool: &workstation::domains::TOOL,
        main: workstation::domains::main,
    },
    MulticallSubcommand {
        name: "keys",
        about: "List, add or revoke the keys of colleagues and CI",
        tool: &workstation::keys::TOOL,
        main: workstation::keys::main,
    },
    MulticallSubcommand {
        name: "ci",
        about: "Create a deploy key and a GitHub Actions workflow that deploys each push",
        tool: &workstation::ci::TOOL,
        main: workstation::ci::main,
    },
    MulticallSubcommand {
        name: "apply",
        about: "Deploy your edits of the cluster directory",
        tool: &workstation::apply::TOOL,
        main: workstation::apply::main,
    },
    MulticallSubcommand {
        name: "clusters",
        about: "List the clusters of this workstation, or choose the default",
        tool: &workstation::clusters::TOOL,
        main: workstation::clusters::main,
    },
    MulticallSubcommand {
        name: "nodes add",
        about: "Add servers to the cluster",
        tool: &workstation::add_node::TOOL,
        main: workstation::add_node::main,
    },
    MulticallSubcommand {
        name: "app",
        about: "Show, restart or roll back an application, read its logs, or run a command in it",
        tool: &app::TOOL,
        main: app::main,
    },
    MulticallSubcommand {
        name: "prepare",
        about: "Prepare this node for applications, as setup does over SSH",
        tool: &on_node::prepare::TOOL,
        main: on_node::prepare::main,
    },
    MulticallSubcommand {
        name: "nodes remove",
        about: "Drain a node, stop it, and revoke its access",
        tool: &provision::remove_node::TOOL,
        main: provision::remove_node::main,
    },
    MulticallSubcommand {
        name: "nodes exclude",
        about: "Restore the quorum without nodes that are off",
        tool: &provision::quorum::TOOL,
        main: provision::quorum::main,
    },
    MulticallSubcommand {
        name: "mesh",
        about: "Test the WireGuard tunnels of this node",
        tool: &on_node::mesh_command::TOOL,
        main: on_node::mesh_command::main,
    },
    MulticallSubcommand {
        name: "cluster-backup",
        about: "Save the configuration, keys and releases off-site now",
        tool: &on_node::cluster_backup::TOOL,
        main: on_node::cluster_backup::main,
    },
    MulticallSubcommand {
        name: "plan",
        about: "Show what a scheduler would change, without applying it",
        tool: &plan::flags::TOOL,
        main: plan::main,
    },
    MulticallSubcommand {
        name: "simulate",
        about: "Run a scheduler against a simulated cluster",
        tool: &simulate::flags::TOOL,
        main: simulate::main,
    },
    MulticallSubcommand {
        name: "render",
        about: "Render a role again on a node (render ROLE), or render templates locally from JSON variables",
        tool: &render::flags::TOOL,
        main: crate::render::main,
    },
];

/// Runs the selected program and returns its exit code.
pub fn main() -> i32 {
    let mut args = std::env::args_os();
    let program_name = args.next().unwrap_or_default();
    name_worker_process(&program_name);
    if program_name == scheduler::worker::WORKER_PROCESS_NAME {
        return scheduler::worker::main();
    }
    if program_name == verwalter_node::distribution::process::PROCESS_NAME {
        return daemon::distribution_main();
    }
    if program_name == verwalter_node::backups::worker::PROCESS_NAME {
        return app::backup_worker_main();
    }
    if program_name == verwalter_node::backups::sftp_relay::PROCESS_NAME {
        return verwalter_node::backups::sftp_relay::main();
    }
    if program_name == verwalter_node::proxy::request_log_rotation::PROCESS_NAME {
        return verwalter_node::proxy::request_log_rotation::main();
    }
    if program_name == verwalter_node::network::ipv6_relay::PROCESS_NAME {
        return verwalter_node::network::ipv6_relay::main();
    }
    match Path::new(&program_name)
        .file_name()
        .and_then(|name| name.to_str())
    {
        Some("verwalter_render") => crate::render::main(),
        Some("verwalter_ctl") => workstation::remote_ctl::main(),
        Some("verwalter_plan") => plan::main(),
        Some("verwalter_simulate") => simulate::main(),
        _ => dispatch(args.collect()),
    }
}

/// Workers are started through `/proc/self/exe`, so process lists would show them as `exe`.
fn name_worker_process(program_name: &std::ffi::OsStr) {
    if nix::sys::prctl::get_name().is_ok_and(|name| name.as_bytes() == b"exe") {
        let file_name = Path::new(program_name).file_name().unwrap_or_default();
        if let Ok(name) = std::ffi::CString::new(file_name.as_encoded_bytes()) {
            let _ = nix::sys::prctl::set_name(&name);
        }
    }
}

fn dispatch(mut args: Vec<OsString>) -> i32 {
    if args.first().is_some_and(|first| first == "daemon") {
        return run_as(NAME, "verwalter daemon", &args[1..], daemon::main);
    }
    let overview = overview();
    let print =
        |text: String| output::print(&text).map_or_else(|e| overview.fatal(&output::stdout_error(e)), |()| 0);
    let words = Vec::from_iter(args.iter().map(|word| word.to_str().unwrap_or_default()));
    match words[..] {
        [] if !can_run_daemon() => {
            output::print_stderr(&help::everyday());
            return overview.usage_exit;
        }
        ["help" | "-h" | "--help", "--all"] => {
            return print(help::all(&overview.with_subcommands(SUBCOMMANDS)));
        }
        ["help", command, ..] if !command.starts_with('-') => {
            return dispatch([&args[1..], &["--help".into()]].concat());
        }
        ["help" | "-h" | "--help", ..] => return print(help::everyday()),
        ["--man-page"] => return print(man_page()),
        ["--complete", kind] => return completion::print(kind),
        [name, ..] if help::VAGGA_COMMANDS.contains(&name) => {
            return overview.usage_error(&format!(
                "Unknown command {name:?}\nhint: for an application, run `vagga {name} --on APP`"
            ));
        }
        _ => {}
    }
    if let Some(index) = command_index(&overview, &args) {
        // Move the subcommand to the front, because options that precede it belong to it, as in `verwalter
        // --node beta status`.
        args[..=index].rotate_right(1);
        return run_command(&overview, &args);
    }
    let is_unknown_command = args.first().is_some_and(|first| !is_option(first));
    if is_unknown_command || requests_documentation(&args) {
        return overview.check(args).err().unwrap_or_default();
    }
    daemon::main()
}

/// Returns whether `verwalter` without arguments means the daemon, as it does in the service files of a node.
fn can_run_daemon() -> bool {
    let is_configured =
        || std::fs::read_dir("/etc/verwalter").is_ok_and(|mut entries| entries.next().is_some());
    access("/var/lib/verwalter", AccessFlags::W_OK).is_ok() || geteuid().is_root() && is_configured()
}

options! {
    /// The arguments of `verwalter nodes`, whose verbs are separate subcommands.
    struct NodesArguments {
        /// One of add, remove, exclude
        _verb: Option<String> = positional("command").complete(Words(&["add", "remove", "exclude"])),
        /// Nodes to remove or exclude, or servers to add
        _nodes: Vec<String> = positional("NODE").complete(completion::NODES),
    }
}

/// Returns a command line definition that combines the daemon's options with all subcommands.
fn overview() -> CliProgramSpec {
    let ctl = ctl::flags::TOOL;
    let daemon = daemon::flags::TOOL;
    let mut commands = ctl.commands.to_vec();
    if let Some(nodes) = commands.iter_mut().find(|command| command.name == "nodes") {
        nodes.positionals = NodesArguments::POSITIONALS;
    }
    let overview = CliProgramSpec {
        about: "schedules and deploys services on a cluster. On a node and without a command, it runs the daemon",
        commands: commands.leak(),
        ..daemon
    };
    // Shell completion needs names that are single words.
    let subcommands = SUBCOMMANDS
        .iter()
        .filter(|subcommand| !subcommand.name.contains(' '));
    overview.with_subcommands(&Vec::from_iter(subcommands.copied()))
}

/// Returns verwalter(8). Most subcommands have no man page of their own, so this one describes them in full.
fn man_page() -> String {
    let mut tool = overview();
    tool.commands = ctl::flags::TOOL.commands;
    tool.manual.description = [tool.manual.description, &[include_str!("manual.txt")]]
        .concat()
        .leak();
    manual::page_with_subcommands(&tool, SUBCOMMANDS)
}

/// Returns the position of the subcommand in `args`. Option values are skipped. For example, `--hostname
/// status` contains no subcommand, because `status` is the value of `--hostname`.
fn command_index(overview: &CliProgramSpec, args: &[OsString]) -> Option<usize> {
    first_word_index(overview, args).filter(|index| {
        overview
            .commands
            .iter()
            .any(|command| args[*index] == command.name)
    })
}

/// Returns the position of the first argument that is neither an option nor an option's value.
fn first_word_index(overview: &CliProgramSpec, args: &[OsString]) -> Option<usize> {
    let command_flags = overview.commands.iter().flat_map(|command| command.flags);
    let flags: Vec<_> = overview.flags.iter().chain(command_flags).collect();
    let mut words = args.iter().enumerate();
    while let Some((index, word)) = words.next() {
        if !is_option(word) {
            return Some(index);
        }
        // In subcommands, `-n` takes a value. For the daemon, `-n` means `--dry-run` and takes none. Treat
        // the next argument as a value only if it is not another option.
        let has_value = args.get(index + 1).is_some_and(|next| !is_option(next));
        let takes_value =
            |flag: &&CliOption| matches!(flag.value, OptionValueKind::One(_)) && is_flag(flag, word);
        if has_value && flags.iter().any(takes_value) {
            words.next();
        }
    }
    None
}

/// Runs the subcommand that is the first of `args`.
fn run_command(overview: &CliProgramSpec, args: &[OsString]) -> i32 {
    let run_ctl = || run_as(ctl::flags::TOOL.name, NAME, args, workstation::remote_ctl::main);
    let Some((name, rest)) = args.split_first() else {
        return run_ctl();
    };
    if name == "render" && has_role_argument(rest) {
        return run_ctl();
    }
    if name == "render" && requests_documentation(rest) {
        // `verwalter render` can mean two programs: `verwalter_ctl render ROLE`, or the template renderer
        // `verwalter_render`. Print the help of the `verwalter_ctl` command here. The template renderer
        // prints its own help afterwards.
        let ctl = CliProgramSpec {
            name: NAME,
            manual: CliProgramSpec::of::<()>("", "").manual,
            ..ctl::flags::TOOL
        };
        let _ = ctl.check(vec![name.clone(), "--help".into()]);
        let _ = output::print("\n");
    }
    let find = |name: &str| SUBCOMMANDS.iter().find(|subcommand| subcommand.name == name);
    let name = name.to_string_lossy();
    let mut others = rest.to_vec();
    let verb = first_word_index(overview, rest).map(|index| others.remove(index));
    if let Some(subcommand) = verb
        .as_ref()
        .and_then(|verb| find(&format!("{name} {}", verb.to_string_lossy())))
    {
        return subcommand.run(NAME, &others);
    }
    let Some(subcommand) = find(&name) else {
        return run_ctl();
    };
    let has_default_verb = subcommand
        .tool
        .commands
        .iter()
        .any(|command| command.name == DEFAULT_VERB);
    if has_default_verb && !requests_documentation(rest) {
        others.insert(0, verb.unwrap_or(DEFAULT_VERB.into()));
        return subcommand.run(NAME, &others);
    }
    subcommand.run(NAME, rest)
}

/// Returns whether the arguments of `verwalter render` are meant for `verwalter_ctl render ROLE`. Otherwise
/// they are meant for `verwalter_render`, which takes a JSON object. The two programs have no option in
/// common.
fn has_role_argument(args: &[OsString]) -> bool {
    let is_for_renderer = |word: &OsString| {
        word.to_string_lossy().trim_start().starts_with('{')
            || render::flags::TOOL.flags.iter().any(|flag| is_flag(flag, word))
    };
    !args.iter().any(is_for_renderer) && !args.iter().all(is_option)
}

fn is_option(word: &OsString) -> bool {
    word.as_encoded_bytes().starts_with(b"-")
}

fn is_flag(flag: &CliOption, word: &OsString) -> bool {
    flag.names.iter().any(|name| word == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn option_values_are_not_subcommands() {
        for (line, index) in [
            ("", None),
            ("status", Some(0)),
            ("plan status", Some(0)),
            ("--node beta status", Some(2)),
            ("-n nodes --json status", Some(3)),
            ("--node=beta logs web", Some(1)),
            ("--hostname status", None),
            ("-n --hostname status", None),
            ("--config-dir files --log-dir logs", None),
            ("stauts status", None),
        ] {
            assert_eq!(command_index(&overview(), &words(line)), index, "{line}");
        }
    }

    #[test]
    fn render_takes_a_role_or_variables() {
        for line in ["web", "--all web", "web --node beta"] {
            assert!(has_role_argument(&words(line)), "{line}");
        }
        for line in [
            "",
            "--help",
            "{}",
            "--vars-file v.json",
            "--vars-file=v.json",
            "-C web {}",
        ] {
            assert!(!has_role_argument(&words(line)), "{line}");
        }
    }
}
