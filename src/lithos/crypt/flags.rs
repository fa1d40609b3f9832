//! Command-line options of `lithos_crypt`.

use common::cli::{
    CliOption, CliProgramSpec, CliSubcommandSpec, ManPageContent, PositionalArg, PositionalArgArity,
    ShellCompletionKind,
};

/// A command-line option of `lithos_crypt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LithosCryptFlag {
    /// `--key-file`
    File,
    /// `--data`
    Data,
    /// `--namespace`
    Namespace,
}

const PUBLIC: CliOption<LithosCryptFlag> = CliOption::new(
    LithosCryptFlag::File,
    &["-k", "--key-file"],
    "OpenSSH public key file (ssh-ed25519), usually a .pub file",
)
.takes("PUB");
const PRIVATE: CliOption<LithosCryptFlag> = CliOption::new(
    LithosCryptFlag::File,
    &["-i", "--key-file"],
    "OpenSSH private key file without a passphrase; may contain several keys",
)
.takes("PRIV");
const SECRET: CliOption<LithosCryptFlag> = CliOption::new(
    LithosCryptFlag::Data,
    &["-d", "--data"],
    "The encrypted secret (default: read from standard input)",
)
.takes("SECRET");
const TEXT: CliOption<LithosCryptFlag> = CliOption::new(
    LithosCryptFlag::Data,
    &["-d", "--data"],
    "The value to encrypt (default: read from standard input, without the trailing newline)",
)
.takes("TEXT");
const NAMESPACE: CliOption<LithosCryptFlag> = CliOption::new(
    LithosCryptFlag::Namespace,
    &["-n", "--namespace"],
    "Only sandboxes that list this namespace can use the secret (default: the empty namespace)",
)
.takes("NS");

const IMAGE: PositionalArg = PositionalArg {
    name: "IMAGE",
    arity: PositionalArgArity::Required,
    help: "Image directory, or a squashfs or erofs image file",
    completion: ShellCompletionKind::Files,
};

/// Command-line definition and manual page of `lithos_crypt`.
pub const TOOL: CliProgramSpec<LithosCryptFlag> = CliProgramSpec {
    commands: &[
        CliSubcommandSpec {
            name: "encrypt",
            about: "Encrypt a secret with a public key and print the result",
            flags: &[PUBLIC, TEXT, NAMESPACE],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "decrypt",
            about: "Decrypt a secret for debugging; print it on standard output and its namespace on standard error",
            flags: &[PRIVATE, SECRET],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "check-key",
            about: "Check that a secret was encrypted for this key, without decrypting it",
            flags: &[PUBLIC, SECRET],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "sign",
            about: "Sign an image for sandboxes that set image-keys; writes IMAGE.sig next to the image",
            flags: &[PRIVATE],
            positionals: &[IMAGE],
        },
        CliSubcommandSpec {
            name: "verify",
            about: "Verify the signature of an image against its entire contents",
            flags: &[PUBLIC],
            positionals: &[IMAGE],
        },
    ],
    version_names: &["-V", "--version"],
    version_includes_name: true,
    value_completions: &[
        ("PUB", ShellCompletionKind::Files),
        ("PRIV", ShellCompletionKind::Files),
    ],
    usage_exit: 1,
    manual: ManPageContent {
        section: 1,
        description: &[
            "Encrypts the values of `secret-environ` in container files. Encrypted values are safe to \
             publish: only a host with the sandbox's private key can decrypt them, and only for the \
             namespaces that the sandbox lists.",
            "The command needs neither root nor configuration. Command-line arguments are visible to all \
             users of the host while it runs, so prefer to pass secrets on standard input.",
            "sign writes IMAGE.sig with the first OpenSSH Ed25519 key in the file. Sign the finished image on the build \
             host, and copy it as root, for example with `rsync -aX --numeric-ids`. With image-keys in the sandbox \
             file, lithos refuses to start an image that none of those keys has signed. To rotate the key, list both \
             keys for a while.",
            "The signature covers file names, types, contents, links, device numbers, numeric owners, modes, and the \
             extended attributes security.capability and user.*, but not timestamps. For an image file, it covers the \
             file's bytes.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                (
                    "0",
                    "Success. For check-key, the key matches. For verify, the signature is valid.",
                ),
                ("1", "Any error, including an invalid command line."),
            ],
        )],
        see_also: &["ssh-keygen(1)", "lithos_check(8)"],
    },
    ..CliProgramSpec::new(
        "lithos_crypt",
        "encrypts, decrypts and checks container secrets, and signs images",
    )
};
