//! Keeps the password of a database equal to the copies that its clients have.
//!
//! Databases and clients are recognized by their variables' names, and compared by the hashes in the encrypted values.
//! A password inside an encrypted URL or configuration file, or one that is built into a program, cannot be compared.

use std::ops::Range;
use std::path::{Path, PathBuf};

use common::application::process::process_name;
use common::escape::{percent_decode, percent_encode, shell_quote_if_needed};
use vagga_project::config::VaggaVolumeConfig;

use super::production_values::ProductionValues;
use super::variables::{DeployedVariable, ValueOrigin};
use crate::known_programs::data_stores::CLIENT_TOOL_WORDS;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::project_source;
use crate::secret_reference;
use common::secrets::credential_names::{
    engine, has_part, has_word, is_credential, is_database_credential, is_database_password,
};

/// A mounted directory with more files holds source code instead of configuration.
const MAX_CONFIG_FILES: usize = 50;
const MAX_CONFIG_FILE_BYTES: u64 = 256 << 10;

/// The parts of `SCHEME://USER:PASSWORD@HOST`.
pub struct UrlLogin<'a> {
    /// The password without percent-encoding.
    pub password: String,
    pub host: &'a str,
    password_range: Range<usize>,
}

impl UrlLogin<'_> {
    pub fn parse(url: &str) -> Option<UrlLogin<'_>> {
        let (scheme, rest) = url.split_once("://")?;
        let (login, address) = rest.split(['/', ' ']).next()?.rsplit_once('@')?;
        let (user, password) = login.split_once(':')?;
        let start = scheme.len() + "://".len() + user.len() + 1;
        Some(UrlLogin {
            password: String::from_utf8_lossy(&percent_decode(password)).into_owned(),
            host: address.split([':', '?']).next()?,
            password_range: start..start + password.len(),
        })
    }

    /// Returns `url`, from which this login was parsed, with another password.
    pub fn with_password(&self, url: &str, password: &str) -> String {
        let mut url = url.to_owned();
        url.replace_range(self.password_range.clone(), &percent_encode(password, ""));
        url
    }
}

/// Returns whether `text` uses `password` as a password. A user or a database often has the same name.
pub fn mentions_password(text: &str, password: &str) -> bool {
    let is_word_char = |c: char| c.is_alphanumeric() || "_-$".contains(c);
    text.match_indices(password).any(|(start, _)| {
        let before = &text[..start];
        let after = &text[start + password.len()..];
        let mut words = before
            .rsplit(|c| !is_word_char(c))
            .filter(|word| !word.is_empty());
        let previous = words.next().unwrap_or_default();
        let is_labelled = ["-a", "BY"].contains(&previous)
            || (has_part(previous, "PASS PWD")
                && !previous.contains("__vagga")
                && !previous.starts_with('$'));
        let is_in_login = before.ends_with(':') && after.starts_with('@');
        !after.starts_with(is_word_char)
            && (previous == "-p" || (!before.ends_with(is_word_char) && (is_labelled || is_in_login)))
    })
}

/// A password that a variable has itself, or in the file that it names.
struct ComparedPassword {
    development: String,
    /// The fingerprint of the production password, if that is another one.
    replacement: Option<String>,
    /// The arguments of `vagga secret` that set the password.
    arguments: String,
}

/// The variables of a release, and the processes that are databases.
pub struct PasswordLinks<'a> {
    pub values: &'a ProductionValues<'a>,
    pub processes: &'a [PlannedReleaseProcess],
    pub variables: Vec<DeployedVariable>,
    is_database: Vec<bool>,
    /// Whether each process has the variables of another one.
    is_duplicate: Vec<bool>,
}

impl<'a> PasswordLinks<'a> {
    pub fn new(
        values: &'a ProductionValues<'a>,
        processes: &'a [PlannedReleaseProcess],
        variables: Vec<DeployedVariable>,
    ) -> Self {
        let is_database = |process: &PlannedReleaseProcess| {
            let image = values
                .service(&values.production, process)
                .and_then(|service| service.image.as_deref())
                .unwrap_or_default();
            let repository = image
                .rsplit('/')
                .next()
                .and_then(|name| name.split(':').next())
                .unwrap_or_default();
            let names = format!("{}-{repository}", process.name);
            let has_database_name = (engine(&names).is_some() || has_word(&names, "DB DATABASE"))
                && !has_word(&names, CLIENT_TOOL_WORDS);
            process.is_service() && (has_database_name || process.is_known_database())
        };
        let is_duplicate = |process: &PlannedReleaseProcess| {
            process.is_copy()
                && (process.is_on_demand()
                    || processes.iter().any(|other| other.name == process.original_name))
        };
        PasswordLinks {
            values,
            processes,
            variables,
            is_database: processes.iter().map(is_database).collect(),
            is_duplicate: processes.iter().map(is_duplicate).collect(),
        }
    }

    pub fn process(&self, variable: &DeployedVariable) -> &PlannedReleaseProcess {
        &self.processes[variable.process]
    }

    /// Returns the variables, without the copies that the jobs and the `run` command of a service have.
    pub fn originals(&self) -> impl Iterator<Item = &DeployedVariable> {
        self.variables
            .iter()
            .filter(|variable| !self.is_duplicate[variable.process])
    }

    pub fn is_credential(&self, variable: &DeployedVariable) -> bool {
        let value = variable.development.as_ref().or(variable.production.as_ref());
        is_credential(&variable.name, value.map_or("", String::as_str))
    }

    pub fn is_in_database(&self, variable: &DeployedVariable) -> bool {
        self.is_database[variable.process]
    }

    /// Returns whether `variable` sets a password of the database that has it.
    pub fn is_server_password(&self, variable: &DeployedVariable) -> bool {
        self.is_in_database(variable)
            && self.is_credential(variable)
            && (is_database_credential(&variable.name) || variable.part_of.is_some())
    }

    /// Returns whether `host` can be the address of the service that has `variable`.
    pub fn is_at_host(&self, variable: &DeployedVariable, host: &str) -> bool {
        let name = process_name(host);
        if self.processes.iter().any(|process| process.name == name) {
            return self.process(variable).name == name;
        }
        // The host may be an alias or a loopback address.
        self.is_in_database(variable) && (!host.contains('.') || host == "127.0.0.1")
    }

    /// Returns the passwords of the service at `host`.
    fn passwords_at<'s>(&'s self, host: &'s str) -> impl Iterator<Item = &'s DeployedVariable> {
        self.originals()
            .filter(move |server| self.is_at_host(server, host) && self.is_credential(server))
    }

    pub fn describe(&self, variable: &DeployedVariable) -> String {
        format!(
            "{} of {} ({})",
            variable.name,
            self.process(variable).name,
            variable.location
        )
    }

    /// Replaces the development password in each URL if the service at its host has another one in production.
    pub fn update_urls(&mut self) {
        for index in 0..self.variables.len() {
            if let Some(url) = self.updated_url(&self.variables[index]) {
                self.variables[index].production = Some(url);
            }
        }
    }

    fn updated_url(&self, client: &DeployedVariable) -> Option<String> {
        let url = client
            .production
            .as_ref()
            .filter(|_| client.origin != ValueOrigin::Replacement)?;
        let login = UrlLogin::parse(url)?;
        let servers = self
            .passwords_at(login.host)
            .filter(|server| server.committed.as_ref() == Some(&login.password));
        let is_root = url.contains("://root:");
        let server = servers.min_by_key(|server| {
            (
                !is_database_credential(&server.name),
                has_word(&server.name, "ROOT") != is_root,
            )
        })?;
        let password = server
            .production
            .as_ref()
            .filter(|password| **password != login.password && server.missing.is_empty())?;
        let encoded = match secret_reference::ids(password).next() {
            Some(id) => self
                .values
                .whole_secret(password)
                .map(|_| secret_reference::url_encoded_marker(id))?,
            None => percent_encode(password, ""),
        };
        if !self.process(client).is_on_demand() && !self.is_duplicate[client.process] {
            self.values.notes.info(format!(
                "{}: the password in {} follows {} of {}",
                self.process(client).name,
                client.name,
                server.name,
                self.process(server).name
            ));
        }
        let mut url = url.clone();
        url.replace_range(login.password_range, &encoded);
        Some(url)
    }

    /// Returns the passwords of databases with which `client` logs in during development.
    pub fn servers_of(&self, client: &DeployedVariable) -> Vec<&DeployedVariable> {
        let Some(value) = client
            .development
            .as_ref()
            .filter(|_| !self.is_in_database(client))
        else {
            return Vec::new();
        };
        let login = UrlLogin::parse(value);
        if login.is_none() && !(self.is_credential(client) && is_database_credential(&client.name)) {
            return Vec::new();
        }
        let password = login.as_ref().map_or(value, |login| &login.password);
        let same = self
            .originals()
            .filter(|server| server.development.as_ref() == Some(password));
        same.filter(|server| {
            self.is_server_password(server) && self.is_addressed(client, login.as_ref(), server)
        })
        .collect()
    }

    /// Returns whether `client`, whose value may be the URL `login`, can be meant for the database that has `server`.
    fn is_addressed(
        &self,
        client: &DeployedVariable,
        login: Option<&UrlLogin>,
        server: &DeployedVariable,
    ) -> bool {
        match login {
            Some(login) => self.is_at_host(server, login.host),
            None => engine(&client.name)
                .zip(engine(&server.name))
                .is_none_or(|(first, second)| first == second),
        }
    }

    /// Returns the password with which `client` logs in to `server` in production, if it can be compared.
    fn production_password(&self, client: &DeployedVariable, server: &DeployedVariable) -> Option<String> {
        let development = client.development.as_ref()?;
        let production = client.production.as_ref()?;
        if UrlLogin::parse(development).is_none() {
            return Some(production.clone());
        }
        // The import has checked that a URL agrees with the password variable in the same file.
        let imported = self
            .values
            .host
            .env_files
            .values()
            .find(|entries| entries.values().any(|value| value == production));
        if let Some(password) = imported.and_then(|entries| entries.get(&server.setting)) {
            return Some(password.clone());
        }
        // The hash of an encrypted URL only reveals whether the URL is unchanged.
        let url = if self.values.are_equal(development, production) {
            development
        } else {
            production
        };
        UrlLogin::parse(url)
            .filter(|login| self.is_at_host(server, login.host))
            .map(|login| login.password)
    }

    /// Refuses the clients that cannot log in to their database. Skips the variables for which `is_reported` holds.
    pub fn check(&self, is_reported: impl Fn(&DeployedVariable) -> bool, problems: &mut DeploymentProblems) {
        let values = self.values;
        let file = self.values.file;
        for client in self.originals().filter(|client| !is_reported(client)) {
            let servers = self.servers_of(client);
            let Some(server) = servers
                .first()
                .filter(|_| !servers.iter().any(|server| is_reported(server)))
            else {
                continue;
            };
            let Some(password) = self
                .production_password(client, server)
                .filter(|_| client.missing.is_empty())
            else {
                continue;
            };
            if servers
                .iter()
                .filter_map(|server| server.production.as_ref())
                .any(|other| values.are_equal(other, &password))
            {
                continue;
            }
            let mut names = vec![server.setting.as_str(), &client.setting];
            names.dedup();
            let mut hint = match client.development.as_deref().and_then(UrlLogin::parse) {
                Some(_) => format!(
                    "Enter the whole URL with the database's password:\n  {}",
                    file.secret_command(&client.name)
                ),
                None => format!(
                    "Enter one password for both; a deployed database keeps the one that it has:\n  {}",
                    file.secret_command(&names.join(" "))
                ),
            };
            if let Some(name) = names.iter().find(|name| file.config.environ.contains_key(**name)) {
                hint = format!(
                    "Correct {name} under `environ` in {}, or remove it there and continue as follows.\n{hint}",
                    file.name
                );
            }
            problems.add(self.describe_mismatch(client, server), hint);
        }
        let servers = Vec::from_iter(self.originals().filter(|server| self.is_server_password(server)));
        for server in servers.iter().filter(|server| !is_reported(server)) {
            let Some(old) = &server.committed else { continue };
            if servers
                .iter()
                .filter_map(|other| other.production.as_ref())
                .any(|value| values.are_equal(value, old))
            {
                continue;
            }
            if let Some(place) = self.find_literal_copy(old) {
                problems.add(
                    format!("{place} contains the development value of {}, which production replaces", self.describe(server)),
                    format!("Use the variable there, or remove the production value and keep this one under `environ` in {}:\n  {}: {}", file.name, server.setting, serde_json::json!(old)),
                );
            }
        }
    }

    /// Returns the password that `variable` gets from a mounted project file, as `POSTGRES_PASSWORD_FILE` does.
    fn file_password(&self, variable: &DeployedVariable) -> Option<ComparedPassword> {
        let (file, checkout) = (self.values.file, self.values.checkout);
        variable
            .name
            .strip_suffix("_FILE")
            .filter(|name| is_database_password(name))?;
        let target = Path::new(variable.production.as_ref()?);
        let volumes = &self.process(variable).info.volumes;
        let (point, volume) = target
            .ancestors()
            .find_map(|above| volumes.get_key_value(above))?;
        let path = PathBuf::from_iter(
            project_source(volume)?
                .iter()
                .chain(target.strip_prefix(point).ok()?),
        );
        let development: String = common::text::decode_lossy(&checkout.read(&path).ok()?)
            .trim_end_matches('\n')
            .into();
        let mut encrypted = file.config.secret_files.iter();
        let fingerprint = match encrypted.find(|(key, _)| Path::new(key.trim_start_matches("./")) == path) {
            Some((_, encrypted)) => Some(file.fingerprints.of_encrypted(encrypted)),
            None if self.values.files.selection.contains(&path) => None,
            None => return None,
        };
        Some(ComparedPassword {
            replacement: fingerprint.filter(|fingerprint| !self.is_unchanged(fingerprint, &development)),
            development,
            arguments: format!("--file {} < FILE", shell_quote_if_needed(&path.to_string_lossy())),
        })
    }

    /// Returns the password in the value of `variable`, unless it is hidden in an encrypted URL.
    fn value_password(&self, variable: &DeployedVariable) -> Option<ComparedPassword> {
        let (development, production) = (variable.development.as_ref()?, variable.production.as_ref()?);
        let (development, production) = match UrlLogin::parse(development) {
            Some(login) => (login.password, UrlLogin::parse(production)?.password),
            None if is_database_password(&variable.name) => (development.clone(), production.clone()),
            None => return None,
        };
        let fingerprint = self.values.fingerprint(&production);
        Some(ComparedPassword {
            replacement: Some(fingerprint)
                .filter(|fingerprint| !self.is_unchanged(fingerprint, &development)),
            development,
            arguments: variable.setting.clone(),
        })
    }

    /// A secret file may have a final newline, which is no part of the password.
    fn is_unchanged(&self, fingerprint: &str, password: &str) -> bool {
        let fingerprint_with = |end| self.values.fingerprint(&format!("{password}{end}"));
        fingerprint_with("") == fingerprint || fingerprint_with("\n") == fingerprint
    }

    /// Like [`Self::check`], for a database or a client that reads its password from a file. Two encrypted values may
    /// differ only in a final newline, so the user can accept the difference.
    pub fn check_files(&self, problems: &mut DeploymentProblems) {
        let file = self.values.file;
        let passwords = self.originals().filter_map(|variable| {
            Some((
                variable,
                self.file_password(variable)
                    .or_else(|| self.value_password(variable))?,
            ))
        });
        let (servers, clients): (Vec<_>, Vec<_>) =
            passwords.partition(|(variable, _)| self.is_in_database(variable));
        for (client, own) in &clients {
            let login = client.development.as_deref().and_then(UrlLogin::parse);
            let matching = Vec::from_iter(servers.iter().filter(|(server, password)| {
                password.development == own.development && self.is_addressed(client, login.as_ref(), server)
            }));
            let with_file = matching
                .iter()
                .find(|(server, _)| server.name.ends_with("_FILE") || client.name.ends_with("_FILE"));
            let is_equal = matching
                .iter()
                .any(|(_, password)| password.replacement == own.replacement);
            let (Some((server, password)), false) = (with_file, is_equal) else {
                continue;
            };
            problems.ask_to_accept_loss(
                file,
                [format!("different-password:{}={}", self.process(client).name, client.name)],
                self.describe_mismatch(client, server),
                format!(
                    "Set one password for both. A FILE must not end with a newline, and a URL is entered whole:\n  {}\n  {}",
                    file.secret_command(&password.arguments),
                    file.secret_command(&own.arguments)
                ),
            );
        }
    }

    fn describe_mismatch(&self, client: &DeployedVariable, server: &DeployedVariable) -> String {
        format!(
            "{} and {} have the same password in development, but not in production",
            self.describe(client),
            self.describe(server)
        )
    }

    /// Describes a command line, health check or connection string in which no secret can replace `password`.
    pub fn find_literal_copy(&self, password: &str) -> Option<String> {
        let is_literal = |process: usize, place: &str, text: &str| {
            let is_reference = |part: &DeployedVariable| {
                part.process == process
                    && part
                        .part_of
                        .as_deref()
                        .is_some_and(|key| place.split(' ').any(|word| word == key))
                    && part.production.as_deref() == Some(password)
            };
            mentions_password(text, password) && !self.variables.iter().any(is_reference)
        };
        for (index, process) in self
            .processes
            .iter()
            .enumerate()
            .filter(|(_, process)| !process.is_on_demand())
        {
            let info = &process.info;
            if is_literal(index, "command entrypoint", &format!("{:?}", info.run)) {
                return Some(format!("the command line of {}", process.name));
            }
            let checks = (&info.checks.healthcheck, &info.checks.ready, &info.checks.health);
            if is_literal(index, "healthcheck", &format!("{checks:?}")) {
                return Some(format!("the health check of {}", process.name));
            }
        }
        let has_copy = |variable: &&DeployedVariable| {
            let text = variable.production.as_deref().unwrap_or_default();
            let is_updated = UrlLogin::parse(text).is_some();
            !is_updated && is_literal(variable.process, &variable.name, text)
        };
        self.originals()
            .find(has_copy)
            .map(|variable| self.describe(variable))
    }

    /// Describes a mounted configuration file that contains `password`.
    pub fn find_mounted_copy(&self, password: &str) -> Option<String> {
        let values = self.values;
        let has_copy = |path: &&Path| {
            let is_small = values
                .checkout
                .entry(path)
                .is_some_and(|entry| entry.size <= MAX_CONFIG_FILE_BYTES);
            // A mounted environment file defines the password, and gets its own production contents.
            let is_definition = values
                .named_env_files()
                .iter()
                .any(|file| Path::new(file) == *path && values.host.is_private(file));
            is_small
                && !is_definition
                && values.checkout.read(path).is_ok_and(|bytes| {
                    let text = common::text::decode_lossy(&bytes);
                    text.trim() == password
                        || text
                            .lines()
                            .any(|line| mentions_password(&line.replace('$', " "), password))
                })
        };
        self.processes
            .iter()
            .flat_map(|process| process.info.volumes.values())
            .find_map(|volume| {
                let (VaggaVolumeConfig::BindRO(source) | VaggaVolumeConfig::BindRW(source)) = volume else {
                    return None;
                };
                // The project directory contains the definition of the password itself.
                let source = source
                    .strip_prefix("/work")
                    .ok()
                    .filter(|source| source.file_name().is_some())?;
                let mut paths = Vec::from_iter(
                    values
                        .files
                        .selection
                        .files
                        .iter()
                        .map(|path| path.as_path())
                        .filter(|path| path.starts_with(source)),
                );
                if paths.len() > MAX_CONFIG_FILES {
                    return None;
                }
                paths.push(source);
                Some(format!(
                    "the mounted file {}",
                    paths.into_iter().find(has_copy)?.display()
                ))
            })
    }

    /// Returns whether `client` is a database password whose production value equals that of `server`.
    pub fn has_password_of(&self, client: &DeployedVariable, server: &DeployedVariable) -> bool {
        let passwords = client.production.as_ref().zip(server.production.as_ref());
        self.is_server_password(server)
            && self.is_credential(client)
            && is_database_credential(&client.name)
            && passwords
                .is_some_and(|(first, second)| !first.is_empty() && self.values.are_equal(first, second))
    }

    /// Returns whether a variable of another service gets the password `server`.
    pub fn has_visible_client(&self, server: &DeployedVariable) -> bool {
        let is_client = |client: &DeployedVariable| {
            client.setting == server.setting
                || self.has_password_of(client, server)
                || self
                    .servers_of(client)
                    .iter()
                    .any(|other| std::ptr::eq(*other, server))
        };
        self.originals()
            .filter(|client| !self.is_in_database(client))
            .any(is_client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_passwords_are_decoded() {
        let url = "redis://:a%2Fb%@cache:6379/0?x=y@z";
        let login = UrlLogin::parse(url).unwrap();
        assert_eq!(
            (login.password.as_str(), login.host, &url[login.password_range]),
            ("a/b%", "cache", "a%2Fb%")
        );
        assert!(UrlLogin::parse("pg://app@db:5432/x").is_none());
        assert_eq!(percent_encode("a/é", ""), "a%2F%C3%A9");
    }

    #[test]
    fn a_user_with_the_same_name_is_not_a_password() {
        for text in [
            "mysql -pshop",
            "--password=shop",
            "Host=db;Password=shop;",
            "shop:shop@tcp(db)",
            "IDENTIFIED BY 'shop'",
        ] {
            assert!(mentions_password(text, "shop"), "{text}");
        }
        for text in [
            "pg_isready -U shop",
            "--password=shopping",
            "mysql -p$PASSWORD -u shop",
            "login $PASSWORD shop",
        ] {
            assert!(!mentions_password(text, "shop"), "{text}");
        }
    }
}
