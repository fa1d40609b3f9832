//! The command line of `verwalter app`.

use common::application::command_line::{
    ApplicationCommand, BackupOptions, BackupQueryOptions, CancelOptions, ConnectOptions, DescribeOptions,
    DumpOptions, EncryptOptions, ExecOptions, ListOptions, LogsOptions, PortForwardOptions, PreloadOptions,
    RestartOptions, RestoreOptions, RollbackOptions, RunOptions, SetAsideOptions, StopOrStartOptions,
    TopOptions,
};
use common::cli::{CliProgramSpec, ManPageContent, options, positional};

options! {
    pub enum AppCommand {
        /// List the services and jobs with their nodes and states
        "ps" => Ps(ApplicationCommand<ListOptions>),
        /// Show the requests, and each instance's resource usage and states
        "top" => Top(ApplicationCommand<TopOptions>),
        /// List the releases with their commits, authors and results
        "releases" => Releases(ApplicationCommand<ListOptions>),
        /// Print the output of all instances on all nodes
        "logs" => Logs(ApplicationCommand<LogsOptions>),
        /// Run a command in a new container of the current release
        "run" => Run(ApplicationCommand<RunOptions>),
        /// Run a program in a running instance of a service
        "exec" => Exec(ApplicationCommand<ExecOptions>),
        /// Connect a local port to a service
        "port-forward" => PortForward(ApplicationCommand<PortForwardOptions>),
        /// Deploy an earlier release again, without running its jobs
        "rollback" => Rollback(ApplicationCommand<RollbackOptions>),
        /// Cancel the release in progress, or stop a running job
        "cancel" => Cancel(ApplicationCommand<CancelOptions>),
        /// Restart services with a rolling update
        "restart" => Restart(ApplicationCommand<RestartOptions>),
        /// Stop services, and keep their secrets, volumes and addresses
        "stop" => Stop(ApplicationCommand<StopOrStartOptions>),
        /// Start stopped services
        "start" => Start(ApplicationCommand<StopOrStartOptions>),
        /// Back up the volumes now
        "backup" => Backup(ApplicationCommand<BackupOptions>),
        /// List the backups of the volumes
        "backups" => Backups(ApplicationCommand<BackupQueryOptions>),
        /// Replace the volumes with a backup
        "restore" => Restore(ApplicationCommand<RestoreOptions>),
        /// Write the files of a replaced instance to standard output as a tar archive
        "set-aside" => SetAside(ApplicationCommand<SetAsideOptions>),
        /// Write a backup to standard output as a tar archive, or with --at the files that the log changes
        "dump" => Dump(ApplicationCommand<DumpOptions>),
        /// Print the CPU architecture to build the next release for
        "architecture" => Architecture(ApplicationCommand<()>),
        /// Print the running release with its processes and volumes as JSON
        "describe" => Describe(ApplicationCommand<DescribeOptions>),
        /// Print the key that compares the application's secrets as JSON. Keep it as private as the secrets
        "fingerprint-key" => FingerprintKey(ApplicationCommand<()>),
        /// Encrypt standard input as a secret of the application
        "encrypt" => Encrypt(ApplicationCommand<EncryptOptions>),
        /// Decrypt a JSON object of secrets on standard input (called by vagga)
        "decrypt" => Decrypt(ApplicationCommand<()>),
        /// Compare the checkouts with the files of a new release (called by vagga)
        "conflicts" => Conflicts(ApplicationCommand<()>),
        /// Upload a registry image's files before the first release (called by vagga)
        "preload" => Preload(ApplicationCommand<PreloadOptions>),
        /// Share one SSH connection between several commands (called by vagga)
        "connect" => Connect(ConnectOptions),
        /// On a node, print the keys that may log in as the user app (called by sshd)
        "authorized-keys" => AuthorizedKeys,
        /// On a node, serve a request of the user app (called by sshd)
        "enter" => Enter(EnterOptions),
    }
}

options! {
    pub struct EnterOptions {
        /// Fingerprint of the key that logged in
        key: String = positional("KEY"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 1,
        description: &[include_str!("manual.txt")],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                (
                    "1",
                    "No node is reachable, or the request was rejected. logs: the log of a node is missing.",
                ),
                ("2", "Invalid usage."),
                (
                    "10",
                    "rollback, restart, start: the release failed and was rolled back.",
                ),
                (
                    "11",
                    "rollback, cancel, restart, stop, start, restore: the wait timed out.",
                ),
                ("255", "run, exec: the ssh connection failed."),
                ("other", "run, exec: the exit code of the command."),
            ],
        )],
        see_also: &["verwalter(8)", "verwalter_ctl(1)"],
    },
    ..CliProgramSpec::of::<AppCommand>("verwalter app", "manages a deployed application")
};

#[cfg(test)]
mod tests {
    use common::cli::ToArgs;

    use super::*;

    fn parse(words: &[String]) -> AppCommand {
        TOOL.parse(words.iter().map(Into::into).collect()).unwrap()
    }

    #[test]
    fn the_arguments_that_vagga_writes_arrive_unchanged() {
        for line in [
            "run --to a --key k --user root -- shop manage --help -- -x --user",
            "restore --from live --at 10m --volume db --yes shop 51b7",
            "logs --follow --tail 5 shop web",
        ] {
            let words = Vec::from_iter(line.split(' ').map(String::from));
            let written = match parse(&words) {
                AppCommand::Run(command) => command.to_args(),
                AppCommand::Restore(command) => command.to_args(),
                AppCommand::Logs(command) => command.to_args(),
                other => panic!("{other:?}"),
            };
            assert_eq!(written, words[1..]);
        }
        let confirmed = parse(&["restore", "-y", "shop"].map(String::from));
        assert!(matches!(confirmed, AppCommand::Restore(command) if command.options.yes));
    }
}
