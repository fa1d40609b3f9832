//! `verwalter app encrypt` and `decrypt`, which handle the secrets of an application.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::process::Stdio;

use common::secrets::{self, Ed25519PublicKey, SecretFingerprints, openssh};
use verwalter_model::failure::CommandResult;
use verwalter_model::secrets_key::{PRIVATE_KEY_FILE, PUBLIC_KEY_FILE};
use verwalter_model::ssh::requests::ApplicationSshAction;
use zeroize::Zeroizing;

use super::target::ApplicationTarget;
use super::{describe, ssh};
use crate::transport::openssh::{failure_reason, spawn_error};

/// All variables and secrets of a release together are limited to 128 KiB.
const MAX_SECRET_BYTES: usize = 32 << 10;
const MAX_INPUT_BYTES: usize = 1 << 20;
const VALUE_RULE: &str =
    "it must be UTF-8 text of at most 32 KiB without NUL bytes; encode binary data with base64";

pub fn fetch_secrets_key(target: &ApplicationTarget) -> Result<Ed25519PublicKey, String> {
    let view = target.query_for_action()?;
    let mut keys = view
        .reports
        .values()
        .filter_map(|report| report.secrets_key.as_deref());
    let key = keys.next();
    if keys.any(|other| Some(other.trim()) != key.map(str::trim)) {
        return Err(
            "the nodes have different secrets keys, so one may be retired; run `verwalter setup`".into(),
        );
    }
    let key = key.ok_or_else(|| {
        format!("no node has the secrets key {PUBLIC_KEY_FILE}; run `verwalter setup` to create it")
    })?;
    openssh::parse_public_key(key).map_err(|e| format!("cannot use {PUBLIC_KEY_FILE} of the nodes: {e}"))
}

/// Returns the output of the command.
pub fn encrypt_stdin(target: &ApplicationTarget, is_json: bool) -> Result<String, String> {
    let key = fetch_secrets_key(target)?;
    let fingerprints = describe::fetch_fingerprints(target)?;
    if fingerprints.key.is_none() {
        return Err(format!(
            "a node cannot read {PRIVATE_KEY_FILE}; run `verwalter setup` to install it"
        ));
    }
    let mut input = Zeroizing::new(String::new());
    let read = io::stdin()
        .take(MAX_INPUT_BYTES as u64 + 1)
        .read_to_string(&mut input);
    if read.is_err() || input.len() > MAX_INPUT_BYTES {
        return Err(format!(
            "cannot read the secret from standard input: {VALUE_RULE}"
        ));
    }
    Ok(encrypt_input(&key, &fingerprints, &target.application, &input, is_json)? + "\n")
}

/// Only the nodes have the private key, so standard input and output are connected to one of them.
pub fn decrypt_stdin(target: &ApplicationTarget) -> CommandResult {
    let view = target.query_for_action()?;
    let node = &view.overview.node;
    let host = view.hosts.get(node).unwrap_or(node);
    let mut command = ssh::command(target, node, host, ApplicationSshAction::Decrypt, false)?;
    command.stdin(Stdio::inherit()).stdout(Stdio::inherit());
    let output = command.output().map_err(spawn_error)?;
    match output.status.success() {
        true => Ok(()),
        false => Err(failure_reason(&output.stderr).into()),
    }
}

fn encrypt_input(
    key: &Ed25519PublicKey,
    fingerprints: &SecretFingerprints,
    application: &str,
    input: &str,
    is_json: bool,
) -> Result<String, String> {
    let encrypt = |subject: &str, value: &str| {
        if value.len() > MAX_SECRET_BYTES || value.contains('\0') {
            return Err(format!("cannot encrypt {subject}: {VALUE_RULE}"));
        }
        secrets::encrypt_with_plain_hash(key, application, value)
            .map(|encrypted| fingerprints.protect(&encrypted))
            .map_err(|e| format!("cannot encrypt {subject}: {e}"))
    };
    if !is_json {
        let line = input.strip_suffix("\r\n").or(input.strip_suffix('\n'));
        return encrypt("the secret", line.unwrap_or(input));
    }
    // The parser's message could quote a secret.
    let mut values: BTreeMap<String, String> = serde_json::from_str(input).map_err(|e| {
        format!(
            "standard input, line {}: expected a JSON object whose values are strings",
            e.line()
        )
    })?;
    for (name, value) in &mut values {
        *value = encrypt(name, &Zeroizing::new(std::mem::take(value)))?;
    }
    Ok(serde_json::json!(values).to_string())
}

#[cfg(test)]
mod tests {
    use common::secrets::samples::PRIVATE_KEY;

    use super::*;

    #[test]
    fn only_plain_input_loses_its_line_ending() {
        let keys = openssh::parse_private_keys(PRIVATE_KEY).unwrap();
        let encrypt = |input, is_json| {
            encrypt_input(
                keys[0].public(),
                &SecretFingerprints::default(),
                "shop",
                input,
                is_json,
            )
        };
        let decrypt = |value: &str| {
            secrets::decrypt_value(&keys, value, &["shop"])
                .unwrap()
                .to_string()
        };
        for (input, expected) in [("a\r\n", "a"), ("a\n\n", "a\n"), ("a\r", "a\r")] {
            assert_eq!(decrypt(&encrypt(input, false).unwrap()), expected);
        }
        let output = encrypt(r#"{"A": "a\r\n", "B": ""}"#, true).unwrap();
        let values: BTreeMap<String, String> = serde_json::from_str(&output).unwrap();
        assert_eq!([decrypt(&values["A"]), decrypt(&values["B"])], ["a\r\n", ""]);
        assert!(
            encrypt(r#"{"A": "\u0000"}"#, true)
                .unwrap_err()
                .starts_with("cannot encrypt A")
        );
        assert!(!encrypt(r#"{"A": 4711}"#, true).unwrap_err().contains("4711"));
    }
}
