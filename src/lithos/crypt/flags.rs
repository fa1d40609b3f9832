//! Command-line options of `lithos_crypt`.

use crate::cli::{Arity, Command, Flag, Manual, Offer, Positional, Tool};

/// A command-line option of `lithos_crypt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opt {
    /// `--key-file`
    File,
    /// `--data`
    Data,
    /// `--namespace`
    Namespace,
}

const PUBLIC: Flag<Opt> = Flag::new(
    Opt::File,
    &["-k", "--key-file"],
    "OpenSSH public key file (ssh-ed25519), usually a .pub file",
)
.takes("PUB");
const PRIVATE: Flag<Opt> = Flag::new(
    Opt::File,
    &["-i", "--key-file"],
    "OpenSSH private key file without a passphrase; may contain several keys",
)
.takes("PRIV");
const SECRET: Flag<Opt> = Flag::new(
    Opt::Data,
    &["-d", "--data"],
    "The encrypted secret (default: read from standard input)",
)
.takes("SECRET");
const TEXT: Flag<Opt> = Flag::new(
    Opt::Data,
    &["-d", "--data"],
    "The value to encrypt (default: read from standard input, without the trailing newline)",
)
.takes("TEXT");
const NAMESPACE: Flag<Opt> = Flag::new(
    Opt::Namespace,
    &["-n", "--namespace"],
    "Only sandboxes that list this namespace can use the secret (default: the empty namespace)",
)
.takes("NS");

const IMAGE: Positional = Positional {
    name: "IMAGE",
    arity: Arity::Required,
    help: "Image directory, or a squashfs or erofs image file",
    offer: Offer::Files,
};

/// Command-line definition and manual page of `lithos_crypt`.
pub const TOOL: Tool<Opt> = Tool {
    commands: &[
        Command {
            name: "encrypt",
            about: "Encrypt a secret with a public key and print the result",
            flags: &[PUBLIC, TEXT, NAMESPACE],
            positionals: &[],
        },
        Command {
            name: "decrypt",
            about: "Decrypt a secret for debugging; print it on standard output and its namespace on standard error",
            flags: &[PRIVATE, SECRET],
            positionals: &[],
        },
        Command {
            name: "check-key",
            about: "Check that a secret was encrypted for this key, without decrypting it",
            flags: &[PUBLIC, SECRET],
            positionals: &[],
        },
        Command {
            name: "sign",
            about: "Sign an image for sandboxes that set image-keys; writes IMAGE.sig next to the image",
            flags: &[PRIVATE],
            positionals: &[IMAGE],
        },
        Command {
            name: "verify",
            about: "Verify the signature of an image against its entire contents",
            flags: &[PUBLIC],
            positionals: &[IMAGE],
        },
    ],
    version_names: &["-V", "--version"],
    names_version: true,
    values: &[("PUB", Offer::Files), ("PRIV", Offer::Files)],
    usage_exit: 1,
    manual: Manual {
        section: 1,
        description: &[
            "Encrypts the values of `secret-environ` in container files. Encrypted values are safe to \
             publish: only a host with the sandbox's private key can decrypt them, and only for the \
             namespaces that the sandbox lists.",
            "The command needs neither root nor configuration. Command-line arguments are visible to all \
             users of the host while it runs, so prefer to pass secrets on standard input.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Success. For check-key, the key matches. For verify, the signature is valid."),
                ("1", "Any error, including an invalid command line."),
            ],
        )],
        see_also: &["ssh-keygen(1)", "lithos_check(8)"],
    },
    ..Tool::new(
        "lithos_crypt",
        "encrypts, decrypts and checks container secrets, and signs images",
    )
};
