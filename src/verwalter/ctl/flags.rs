//! The command line of `verwalter_ctl`.

use crate::cli::{Arity, Command, Flag, Manual, Offer, Positional, Tool};

/// Exit code of `status` when something is wrong, and of `diff` and `action --dry-run` when something differs.
pub const NOT_ALL_WELL: i32 = 10;

/// What an option means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opt {
    /// `--node`
    Node,
    /// `--json`
    Json,
    /// `--cluster-key`
    Secret,
    /// `--follow`
    Follow,
    /// `--all`
    All,
    /// `--dry-run`
    DryRun,
    /// `--undo`
    Undo,
    /// `--no-wait`
    AtOnce,
    /// `--to`
    To,
    /// `--key`
    Key,
    /// `--application`
    Application,
    /// `--version`
    Version,
    /// `--set`
    Set,
    /// `--sign-key`
    SignKey,
    /// `--wait`
    Wait,
    /// `--rate`
    Rate,
    /// `--configuration`
    Configuration,
    /// `--partial`
    Partial,
    /// `--owner`
    Owner,
    /// `--zone`
    Zone,
    /// `--network`
    Network,
    /// `--no-accept`
    NoAccept,
}

const NODE: Flag<Opt> = Flag::new(
    Opt::Node,
    &["-n", "--node"],
    "Which verwalter to ask: IP, IP:PORT, or the name of a machine that the local one knows (default 127.0.0.1:8379)",
)
.takes("NODE");
const JSON: Flag<Opt> = Flag::new(Opt::Json, &["--json"], "Print JSON");
const SECRET: Flag<Opt> = Flag::new(
    Opt::Secret,
    &["-k", "--cluster-key"],
    "File with the key of the cluster, if it has one (default /etc/orchestration.key)",
)
.takes("FILE");
const FOLLOW: Flag<Opt> = Flag::new(Opt::Follow, &["-f", "--follow"], "Go on to print what is added");
const DRY_RUN: Flag<Opt> = Flag::new(
    Opt::DryRun,
    &["--dry-run"],
    "Print what it would change, and change nothing",
);
const UNDO: Flag<Opt> = Flag::new(Opt::Undo, &["--undo"], "Give the machine work again");
const AT_ONCE: Flag<Opt> = Flag::new(
    Opt::AtOnce,
    &["--no-wait"],
    "Do not wait until the machine is empty",
);
const ALL: Flag<Opt> = Flag::new(Opt::All, &["--all"], "On all machines that have the role");

const TO: Flag<Opt> = Flag::new(
    Opt::To,
    &["--to"],
    "Any machine of the cluster: its name or address, and :PORT if that is not 8380. Repeated: the next one if that does not answer",
)
.takes("ADDRESS");
const KEY: Flag<Opt> = Flag::new(
    Opt::Key,
    &["--key"],
    "Private ed25519 key of OpenSSH that the machines know, without a passphrase",
)
.takes("FILE");
const APPLICATION: Flag<Opt> = Flag::new(
    Opt::Application,
    &["--application"],
    "Whose image it is: the name of its sandbox",
)
.takes("NAME");
const VERSION: Flag<Opt> = Flag::new(
    Opt::Version,
    &["--version"],
    "Name of the version, v and a digit first (default v and the time, as in v20261224.103105)",
)
.takes("NAME");
const SET: Flag<Opt> = Flag::new(
    Opt::Set,
    &["--set"],
    "One more variable of the version for the scheduler; `image` is there anyway. NAME/NAME is one in a table",
)
.takes("NAME=VALUE");

const SIGN_KEY: Flag<Opt> = Flag::new(
    Opt::SignKey,
    &["--sign-key"],
    "Another key for the image, where the sandbox has image-keys",
)
.takes("FILE");
const WAIT: Flag<Opt> = Flag::new(
    Opt::Wait,
    &["--wait"],
    "How long to follow it (default 15m); 0: until a second machine has the image",
)
.takes("DURATION");
const RATE: Flag<Opt> = Flag::new(
    Opt::Rate,
    &["--rate"],
    "Send no more than so many bytes a second, such as 2M",
)
.takes("SIZE");
const CONFIGURATION: Flag<Opt> = Flag::new(
    Opt::Configuration,
    &["--configuration"],
    "It is no image: the directories in it replace those of their names on all machines",
);
const PARTIAL: Flag<Opt> = Flag::new(
    Opt::Partial,
    &["--partial"],
    "With --configuration: directories are omitted on purpose, so keep the deploy keys although keys/ is missing",
);
const OWNER: Flag<Opt> = Flag::new(
    Opt::Owner,
    &["--owner"],
    "Public ed25519 key of OpenSSH whose owner may deploy everything; may be given several times",
)
.takes("FILE");
const ZONE: Flag<Opt> = Flag::new(
    Opt::Zone,
    &["--zone"],
    "Place of this machine, such as a room or a data centre",
)
.takes("NAME");
const NETWORK: Flag<Opt> = Flag::new(
    Opt::Network,
    &["--network"],
    "Communicate with other nodes only in this subnet, such as 10.1.0.0/16; may be repeated. join inherits it by default",
)
.takes("CIDR");
const NO_ACCEPT: Flag<Opt> = Flag::new(
    Opt::NoAccept,
    &["--no-accept"],
    "Do not copy accept.yaml: this machine takes nothing, or has its own",
);

const ROLE: Positional = Positional {
    name: "ROLE",
    arity: Arity::Required,
    help: "Name of the role",
    offer: Offer::Nothing,
};
const MAYBE_ROLE: Positional = Positional {
    arity: Arity::Optional,
    ..ROLE
};

const fn rest(name: &'static str, help: &'static str) -> Positional {
    Positional {
        name,
        arity: Arity::Rest,
        help,
        offer: Offer::Nothing,
    }
}

/// The tool.
pub const TOOL: Tool<Opt> = Tool {
    commands: &[
        Command {
            name: "status",
            about: "Say who leads, whether the schedule is in force, and what is wrong",
            flags: &[NODE, JSON, SECRET],
            positionals: &[],
        },
        Command {
            name: "roles",
            about: "List roles with their versions and machines, and where they are not as they should be",
            flags: &[NODE, JSON, SECRET],
            positionals: &[MAYBE_ROLE],
        },
        Command {
            name: "nodes",
            about: "List machines, whether they answer, and their roles",
            flags: &[NODE, JSON],
            positionals: &[],
        },
        Command {
            name: "images",
            about: "List images that were deployed, which machine has how much of them, and why they are kept",
            flags: &[NODE, JSON],
            positionals: &[Positional { name: "APPLICATION", help: "Only those of this one", ..MAYBE_ROLE }],
        },
        Command {
            name: "deploy",
            about: "Send an image or configuration to one machine, from which all others get it, and wait until it is in force",
            flags: &[APPLICATION, TO, KEY, VERSION, SET, SIGN_KEY, WAIT, RATE, CONFIGURATION, PARTIAL, DRY_RUN],
            positionals: &[Positional {
                name: "PATH",
                help: "The image: a directory, or a file with squashfs or erofs",
                offer: Offer::Files,
                ..ROLE
            }],
        },
        Command {
            name: "init",
            about: "Make this machine the first one of a cluster: write its key and options, and start the daemons",
            flags: &[OWNER, NETWORK, ZONE],
            positionals: &[],
        },
        Command {
            name: "join",
            about: "Make this machine one of the cluster whose key it has in /etc/orchestration.key, and start the daemons",
            flags: &[NETWORK, ZONE, NO_ACCEPT],
            positionals: &[Positional { name: "ADDRESS", help: "Any machine of it", ..ROLE }],
        },
        Command {
            name: "events",
            about: "Print what has happened in the cluster: who has led, what went wrong, was moved, released and asked for",
            flags: &[NODE, JSON, SECRET],
            positionals: &[Positional {
                name: "WORD",
                help: "Only events with this word: a role, a machine",
                ..MAYBE_ROLE
            }],
        },
        Command {
            name: "files",
            about: "Say which machines have another scheduler, other templates or other metadata than the leader",
            flags: &[NODE, JSON, SECRET],
            positionals: &[],
        },
        Command {
            name: "logs",
            about: "Print what happened to a role on one machine; without a role, what the scheduler has changed",
            flags: &[NODE, FOLLOW, SECRET],
            positionals: &[MAYBE_ROLE],
        },
        Command {
            name: "action",
            about: "Press a button of the scheduler, and print its answer",
            flags: &[NODE, DRY_RUN, SECRET],
            positionals: &[
                ROLE,
                rest("ACTION", "Name of the action and more, KEY=VALUE; or all of it as JSON in place of the role"),
            ],
        },
        Command {
            name: "drain",
            about: "Move everything away from a machine, and give it nothing new, until it is undone",
            flags: &[NODE, UNDO, AT_ONCE, DRY_RUN, SECRET],
            positionals: &[Positional {
                name: "HOST",
                help: "Name of the machine, as `nodes` prints it",
                ..ROLE
            }],
        },
        Command {
            name: "balance",
            about: "Move instances so that each machine has its share; of one role, or of all",
            flags: &[NODE, DRY_RUN, SECRET],
            positionals: &[MAYBE_ROLE],
        },
        Command {
            name: "retry",
            about: "Try the version of a role again that was given up",
            flags: &[NODE, SECRET],
            positionals: &[ROLE],
        },
        Command {
            name: "diff",
            about: "Show what is different now from an earlier schedule, or between two",
            flags: &[NODE, JSON, SECRET],
            positionals: &[rest("BACKUP", "Their names, as `diff list` prints them; by default the last one that differs")],
        },
        Command {
            name: "rollback",
            about: "Bring an earlier schedule into force again, from which the scheduler goes on",
            flags: &[NODE, SECRET],
            positionals: &[Positional {
                name: "BACKUP",
                help: "Its name, as `diff list` prints it for the leader",
                ..ROLE
            }],
        },
        Command {
            name: "render",
            about: "Render a role once more, as the schedule wants it",
            flags: &[NODE, ALL, SECRET],
            positionals: &[ROLE],
        },
        Command {
            name: "restore",
            about: "Put the last other state of a role back, until the schedule has a newer one",
            flags: &[NODE, ALL, SECRET],
            positionals: &[ROLE],
        },
        Command {
            name: "login",
            about: "Print an address with which a browser may read logs and press buttons for 12 hours",
            flags: &[NODE, SECRET],
            positionals: &[],
        },
        Command {
            name: "rotate-key",
            about: "Make the next key of the cluster, and print the commands that bring it to all machines but those that are lost",
            flags: &[NODE, SECRET],
            positionals: &[rest("LOST", "Names of machines that do not get it")],
        },
    ],
    values: &[("FILE", Offer::Files)],
    manual: Manual {
        section: 1,
        description: &[
            "Asks a verwalter, and has things done. Every machine of the cluster can be asked; what only the leader can do or knows is \
             asked of the leader.",
            "verwalter_ctl action shop quick_switch version=v1.5 sends {\"button\": {\"role\": \"shop\", \"action\": \"quick_switch\", \
             \"version\": \"v1.5\"}}, as the button of the page does.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                ("1", "No answer, or a refusal."),
                ("2", "Wrong usage."),
                ("10", "status: something is wrong. diff, files: something is different. --dry-run: something would change. drain: something has no other place. deploy: it went back to the former version."),
                ("11", "deploy: the time is up, something is wrong and nothing has changed for a minute, or a newer version has taken its place. deploy --configuration: the scheduler or a role fails, or a node may still accept a revoked key."),
            ],
        )],
        see_also: &["verwalter(8)", "verwalter_plan(1)"],
    },
    ..Tool::new("verwalter_ctl", "shows what a cluster does, and tells it what to do")
};
