//! Decrypts an application's secrets for a key that may run its commands, and could therefore print them anyway.

use std::collections::BTreeMap;
use std::io::{self, Read};

use verwalter_model::failure::{CommandResult, print_text};

use crate::distribution::secret_rules::SandboxSecretKeys;

const MAX_INPUT_BYTES: u64 = 4 << 20;

pub fn serve(application: &str) -> CommandResult {
    let mut values: BTreeMap<String, String> =
        serde_json::from_reader(io::stdin().lock().take(MAX_INPUT_BYTES)).map_err(|e| {
            format!("cannot read the secrets: {e}; send a JSON object whose values are strings")
        })?;
    let keys = SandboxSecretKeys::of(application).ok_or_else(|| {
        format!("sandbox {application} has no usable `secrets-private-key`; run `verwalter setup` to install the key")
    })?;
    for (name, value) in &mut values {
        *value = keys
            .decrypt(value)
            .map_err(|problem| format!("secret {name} {problem}; set it again for {application}"))?;
    }
    print_text(&format!("{}\n", serde_json::json!(values)))
}
