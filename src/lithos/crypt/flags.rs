//! Command-line options of `lithos_crypt`.

use std::path::PathBuf;

use common::cli::ShellCompletionKind::Files;
use common::cli::{CliOption, CliProgramSpec, ManPageContent, PositionalArg, option, options, positional};

const PUBLIC_KEY: CliOption = option(&["-k", "--key-file"], "PUB")
    .help("OpenSSH public key file (ssh-ed25519), usually a .pub file")
    .complete(Files);
const PRIVATE_KEY: CliOption = option(&["-i", "--key-file"], "PRIV")
    .help("OpenSSH private key file without a passphrase; may contain several keys")
    .complete(Files);
const SECRET: CliOption =
    option(&["-d", "--data"], "SECRET").help("The encrypted secret (default: read from standard input)");
const IMAGE: PositionalArg = positional("IMAGE")
    .help("Image directory, or a squashfs or erofs image file")
    .complete(Files);

options! {
    pub struct EncryptOptions {
        key_file: PathBuf = PUBLIC_KEY,
        /// The value to encrypt (default: read from standard input, without the trailing newline)
        data: Option<String> = option(&["-d", "--data"], "TEXT"),
        /// Only sandboxes that list this namespace can use the secret (default: the empty namespace)
        namespace: String = option(&["-n", "--namespace"], "NS").default(""),
    }

    pub struct DecryptOptions {
        key_file: PathBuf = PRIVATE_KEY,
        data: Option<String> = SECRET,
    }

    pub struct CheckKeyOptions {
        key_file: PathBuf = PUBLIC_KEY,
        data: Option<String> = SECRET,
    }

    pub struct SignOptions {
        key_file: PathBuf = PRIVATE_KEY,
        image: PathBuf = IMAGE,
    }

    pub struct VerifyOptions {
        key_file: PathBuf = PUBLIC_KEY,
        image: PathBuf = IMAGE,
    }
}

options! {
    pub enum CryptCommand {
        /// Encrypt a secret with a public key and print the result
        "encrypt" => Encrypt(EncryptOptions),
        /// Decrypt a secret for debugging; print it on standard output and its namespace on standard error
        "decrypt" => Decrypt(DecryptOptions),
        /// Check that a secret was encrypted for this key, without decrypting it
        "check-key" => CheckKey(CheckKeyOptions),
        /// Sign an image for sandboxes that set image-keys; writes IMAGE.sig next to the image
        "sign" => Sign(SignOptions),
        /// Verify the signature of an image against its entire contents
        "verify" => Verify(VerifyOptions),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    version_names: &["-V", "--version"],
    version_includes_name: true,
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
    ..CliProgramSpec::of::<CryptCommand>(
        "lithos_crypt",
        "encrypts, decrypts and checks container secrets, and signs images",
    )
};
