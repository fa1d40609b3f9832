//! Recognizes passwords, keys and tokens by the names of their variables.

/// Last words of settings that describe a credential without containing it.
const SETTING_SUFFIXES: &str = "ALGORITHM DAYS DIR DISABLED ENABLED ENDPOINT EXPIRATION EXPIRES EXPIRY FILE FINGERPRINT \
    HEADER HOURS ID IN LENGTH LIFETIME METHOD MINUTES NAME PATH PREFIX SECONDS SIZE TIMEOUT TOKENS TTL TYPE URI URL";
const FLAG_WORDS: &str = "ALLOW DISABLE ENABLE ONETIME RANDOM";
const FLAG_VALUES: &str = "true false yes no on off null none 0 1";
const PUBLIC_KEY_WORDS: &str = "GPG PGP PUBLIC PUBLISHABLE";
const MAIL_PARTS: &str = "MAIL SMTP IMAP";
const THIRD_PARTY_WORDS: &str = "API AWS AZURE CAPTCHA CLIENT CLOUDFLARE DISCORD DROPBOX FACEBOOK GITHUB GOOGLE HCAPTCHA LDAP \
    LICENSE OAUTH OAUTH2 OIDC PAYPAL RECAPTCHA S3 SAML SENDGRID SENTRY SLACK STRIPE TELEGRAM TWILIO TWITTER WEBHOOK";
/// Words of secrets whose value the application's owner may choose freely.
const OWN_SECRET_WORDS: &str =
    "ADMIN COOKIE CSRF DJANGO ENCRYPTION FLASK JWT NEXTAUTH ROOT SALT SESSION SUPERUSER";
const GENERIC_WORDS: &str = "APP AUTH BASE KEY PASSWORD SECRET";
/// Services whose clients name their credential after a hosted product, such as `AWS_SECRET_ACCESS_KEY`.
const SELF_HOSTED_APIS: &str = "MINIO MEILI TYPESENSE";
/// The kind of data store that a name such as `DB_PASSWORD` refers to.
pub const MAIN_DATABASE: &str = "DATABASE";
/// The spellings of each kind of data store.
const ENGINES: [&str; 13] = [
    "POSTGRES POSTGIS PGPASS PGVECTO TIMESCALE",
    "MYSQL MARIADB",
    "MONGO",
    "REDIS VALKEY",
    "RABBITMQ AMQP",
    "CLICKHOUSE",
    "ELASTIC OPENSEARCH",
    "MINIO",
    "MEILI",
    "TYPESENSE",
    "INFLUX",
    "COUCHDB",
    "MSSQL",
];

fn words(name: &str) -> Vec<String> {
    name.split(['_', '.', '-'])
        .filter(|word| !word.is_empty())
        .map(str::to_uppercase)
        .collect()
}

fn is_listed(word: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word))
}

/// Returns whether a word of `name` is in the space-separated `list`.
pub fn has_word(name: &str, list: &str) -> bool {
    words(name).iter().any(|word| is_listed(word, list))
}

/// Returns whether `name` contains an entry of the space-separated, uppercase `list`.
pub fn has_part(name: &str, list: &str) -> bool {
    let name = name.to_uppercase();
    list.split(' ').any(|part| name.contains(part))
}

fn is_password(name: &str) -> bool {
    has_part(name, "PASSWORD PASSWD PASSPHRASE _PWD")
        || has_word(name, "PASS DBPASS PGPASS")
        || ["REDIS_AUTH", "REDISCLI_AUTH"]
            .iter()
            .any(|ending| name.ends_with(ending))
}

/// Returns whether the variable `name` holds a credential. `value` is empty if it is unknown.
pub fn is_credential(name: &str, value: &str) -> bool {
    let last_word = words(name).pop().unwrap_or_default();
    let is_setting = is_listed(&last_word, SETTING_SUFFIXES)
        || is_listed(value, FLAG_VALUES)
        || (has_word(name, FLAG_WORDS) && is_password(name));
    let is_location = value.contains("://")
        || value.starts_with("/run/")
        || (value.starts_with(['/', '.']) && value.contains('/') && value.contains('.'));
    let is_key = has_word(name, "KEY APIKEY") && !has_word(name, PUBLIC_KEY_WORDS) || last_word == "SALT";
    !is_setting
        && (has_part(name, "SECRET PASSWORD TOKEN") || (!is_location && (is_key || is_password(name))))
}

/// Returns whether `value` may give access to something. An import also encrypts ordinary settings, such as a log level.
pub fn may_be_secret(name: &str, value: &str) -> bool {
    const MIN_TOKEN_LENGTH: usize = 16;
    let has_login = value
        .split_once("://")
        .is_some_and(|(_, rest)| rest.contains('@'));
    let mut words = value.split(|c: char| !c.is_ascii_alphanumeric());
    let is_credential = is_credential(name, value) || has_word(name, "SALT PW PIN");
    !value.is_empty() && (is_credential || has_login || words.any(|word| word.len() >= MIN_TOKEN_LENGTH))
}

fn is_mail_credential(name: &str) -> bool {
    has_part(name, MAIL_PARTS)
}

/// Returns whether another system probably issues the credential `name`.
pub fn is_third_party(name: &str) -> bool {
    is_mail_credential(name) || has_word(name, THIRD_PARTY_WORDS)
}

/// Returns whether any random text works as the credential `name`. `owner` names its service and image.
pub fn accepts_random_value(name: &str, owner: &str) -> bool {
    let is_generic = |word: &String| is_listed(word, GENERIC_WORDS) || has_part(owner, word);
    let is_own = has_word(name, OWN_SECRET_WORDS)
        || (has_part(name, "SECRET PASSWORD") && words(name).iter().all(is_generic));
    is_own && !is_third_party(name) && !is_database_credential(name) && !has_word(name, "HASH HASHED PRIVATE")
}

/// Returns whether a person logs in with the credential `name`, and therefore has to know its value.
pub fn is_login(name: &str) -> bool {
    (is_password(name) || has_word(name, "ADMIN"))
        && !is_database_credential(name)
        && !has_word(name, "SECRET SALT")
}

/// Returns whether an empty value of `name` could leave the application or its database unprotected.
pub fn guards_access(name: &str) -> bool {
    is_credential(name, "")
        && !is_third_party(name)
        && (is_password(name) || has_word(name, "SECRET MASTER APP AUTH") || has_word(name, OWN_SECRET_WORDS))
}

/// Returns the kind of data store that a variable, service or image is named after.
pub fn engine(name: &str) -> Option<&'static str> {
    ENGINES.into_iter().find(|spellings| has_part(name, spellings))
}

/// Returns whether the credential `name` belongs to a data store.
pub fn is_database_credential(name: &str) -> bool {
    engine(name).is_some() || has_word(name, "DB PG SQL DATABASE DATASOURCE") || has_part(name, "DBPASS")
}

pub fn is_database_password(name: &str) -> bool {
    is_database_credential(name) && name.to_uppercase().contains("PASS")
}

/// Returns the kind of data store that the credential `name` belongs to.
pub fn store_kind(name: &str) -> Option<&'static str> {
    let special = engine(name).filter(|engine| !has_part(engine, "POSTGRES MYSQL MONGO MSSQL"));
    special.or(is_database_credential(name).then_some(MAIN_DATABASE))
}

/// Returns whether a database's image reads the password `name` only when it creates its files.
pub fn is_initial_password(name: &str) -> bool {
    is_password(name) && has_part(name, "POSTGRES MYSQL MARIADB MONGO MSSQL RABBITMQ")
}

/// Returns whether the credential `client` can be meant for the storage or search service that has `server`.
pub fn uses_self_hosted_api(client: &str, server: &str) -> bool {
    let words = if has_part(server, "MINIO") {
        "S3 AWS STORAGE BUCKET"
    } else {
        "SEARCH"
    };
    has_part(server, SELF_HOSTED_APIS) && (engine(client) == engine(server) || has_part(client, words))
}

/// Returns whether the variable `name` makes a client log in as `root`.
pub fn is_root_user(name: &str, value: &str) -> bool {
    has_part(name, "USER") && value == "root" || value.contains("://root:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_distinguished_from_settings() {
        for name in [
            "PGPASSWORD",
            "SECRET_KEY_BASE",
            "database__connection__password",
            "N8N_ENCRYPTION_KEY",
            "DB_PASS",
            "PAPERLESS_DBPASS",
            "GITEA__database__PASSWD",
            "SALT",
            "WORDPRESS_NONCE_SALT",
            "REDIS_AUTH",
        ] {
            assert!(is_credential(name, "x"), "{name}");
        }
        for name in [
            "OIDC_TOKEN_URI",
            "DB_PASSWORD_FILE",
            "MYSQL_RANDOM_ROOT_PASSWORD",
            "GPG_KEY",
            "KEYBOARD",
            "SALT_ROUNDS",
            "SMTP_AUTH",
            "BYPASS",
            "PWD",
        ] {
            assert!(!is_credential(name, "x"), "{name}");
        }
        for (name, value) in [
            ("PASSWORD_LOGIN", "True"),
            ("PROXY_PASS", "http://web"),
            ("TLS_KEY", "/etc/key.pem"),
        ] {
            assert!(!is_credential(name, value), "{name}");
        }
    }

    #[test]
    fn only_the_applications_own_secrets_can_be_random() {
        for name in ["SECRET_KEY", "PAPERLESS_SECRET_KEY", "JWT_KEY"] {
            assert!(accepts_random_value(name, "paperless-ngx"), "{name}");
        }
        for name in [
            "ACME_SECRET_KEY",
            "SMTP_PASSWORD",
            "LDAP_ADMIN_PASSWORD",
            "DB_PASSWORD",
            "APP_KEY",
        ] {
            assert!(!accepts_random_value(name, "paperless-ngx"), "{name}");
        }
    }
}
