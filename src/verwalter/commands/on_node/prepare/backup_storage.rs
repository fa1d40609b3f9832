//! The steps of `verwalter prepare` that let a node send and store backups.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use verwalter_model::secrets_key;
use verwalter_node::backups::settings::{NODE_KEY_FILE, REPOSITORIES_DIR, STORAGE_DIR, STORAGE_USER};
use verwalter_node::cluster_backup::node_files::AUTHORIZED_KEYS_FILE;
use verwalter_node::host::files::write_file;
use verwalter_node::host::programs::PackagedProgram;

use super::{NodePreparation, run};

pub const BACKUP_PROGRAMS: [PackagedProgram; 3] = [
    PackagedProgram {
        name: "restic",
        package: "restic",
    },
    PackagedProgram {
        name: "rsync",
        package: "rsync",
    },
    PackagedProgram {
        name: "sftp",
        package: "openssh-client",
    },
];
const SSHD_DROP_IN: &str = "/etc/ssh/sshd_config.d/verwalter-backup.conf";

impl NodePreparation {
    pub(super) fn prepare_backup_storage(&mut self) -> Result<(), String> {
        let uid = run("id", ["-u", STORAGE_USER])
            .ok()
            .and_then(|text| text.trim().parse().ok());
        if uid.is_none() {
            let options = format!(
                "--system --no-create-home --home-dir / --shell /usr/sbin/nologin --password * {STORAGE_USER}"
            );
            self.change(&format!("create the user {STORAGE_USER}"), || {
                run("useradd", options.split(' '))
            })?;
        }
        // sshd accepts a root directory only if root alone can write to it.
        let repositories = format!("{STORAGE_DIR}/{REPOSITORIES_DIR}");
        for (path, owner, uid, mode) in [
            (STORAGE_DIR, "root", Some(0), 0o755),
            (&repositories, STORAGE_USER, uid, 0o700),
        ] {
            if !std::fs::metadata(path).is_ok_and(|dir| Some(dir.uid()) == uid && dir.mode() & 0o777 == mode)
            {
                self.change(&format!("create {path} for the user {owner}"), || {
                    run("install", ["-d", "-o", owner, "-m", &format!("{mode:o}"), path])
                })?;
            }
        }
        let settings = [
            &format!("ChrootDirectory {STORAGE_DIR}"),
            "ForceCommand internal-sftp -u 077",
            &format!("AuthorizedKeysFile {AUTHORIZED_KEYS_FILE}"),
            "AuthorizedKeysCommand none",
            "AuthenticationMethods publickey",
            "DisableForwarding yes",
            "PermitTTY no",
            "ClientAliveInterval 30",
            "ClientAliveCountMax 3",
        ];
        self.configure_sshd_user(
            SSHD_DROP_IN,
            STORAGE_USER,
            &settings,
            "this node cannot store backups",
        )?;
        if !Path::new(NODE_KEY_FILE).exists() {
            self.change(&format!("create {NODE_KEY_FILE}"), || {
                write_file(Path::new(NODE_KEY_FILE), &secrets_key::generate()?, 0o600)
            })?;
        }
        Ok(())
    }
}
