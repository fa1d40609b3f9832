//! Stores each environment variable and secret of a release once, however many processes have it.
//!
//! The variables that belong to exactly the same processes form a set. The release variable `variable_sets` has
//! the sets by their digest, and a process lists its digests under the same key.

use std::collections::BTreeMap;

use common::application::process::{PROCESSES_VARIABLE, ReleaseProcess, ReleaseProcesses};
use common::image::layout::block_digest;
use rustc_serialize::hex::ToHex;
use serde::Deserialize as _;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

pub const VARIABLE_SETS_KEY: &str = "variable_sets";
/// The scheduler stores these fields next to those of a process, so a release must not set them.
const RESERVED_FIELDS: [&str; 3] = ["is_stopped", "may_renumber", "kept_from"];
const DIGEST_BYTES: usize = 12;
/// Bounds the memory that a node needs for one release.
const MAX_EXPANDED_BYTES: usize = 8 << 20;

/// The field of a process to which a variable belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VariableField {
    Environ,
    Secrets,
    SecretVariables,
}

impl VariableField {
    const ALL: [Self; 3] = [Self::Environ, Self::Secrets, Self::SecretVariables];

    fn of(self, process: &mut ReleaseProcess) -> &mut BTreeMap<String, String> {
        match self {
            Self::Environ => &mut process.environ,
            Self::Secrets => &mut process.secrets,
            Self::SecretVariables => &mut process.secret_variables,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VariableSet {
    pub field: VariableField,
    pub values: BTreeMap<String, String>,
}

/// The digest covers the serialized set, including the fields of later versions.
fn digest_of(set: &Value) -> String {
    block_digest(set.to_string().as_bytes())[..DIGEST_BYTES].to_hex()
}

/// Returns the release variables `processes` and `variable_sets`.
pub fn pack(mut processes: ReleaseProcesses) -> Map<String, Value> {
    let mut users: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (name, process) in &mut processes {
        for field in VariableField::ALL {
            for variable in std::mem::take(field.of(process)) {
                users.entry((field, variable)).or_default().push(name.clone());
            }
        }
    }
    let mut groups: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for ((field, (variable, value)), names) in users {
        groups.entry((field, names)).or_default().insert(variable, value);
    }
    let (mut packed, mut sets) = (json!(processes), Map::new());
    for ((field, names), values) in groups {
        let set = json!(VariableSet { field, values });
        let digest = digest_of(&set);
        for name in names {
            match &mut packed[name][VARIABLE_SETS_KEY] {
                Value::Array(digests) => digests.push(json!(digest)),
                missing => *missing = json!([digest]),
            }
        }
        sets.insert(digest, set);
    }
    Map::from_iter([
        (PROCESSES_VARIABLE.into(), packed),
        (VARIABLE_SETS_KEY.into(), sets.into()),
    ])
}

/// Decodes the processes in the variables of a release, and gives each the variables of its sets.
pub fn unpack(variables: &Map<String, Value>) -> Result<ReleaseProcesses, String> {
    let invalid = |e: serde_json::Error| format!("invalid variable `processes`: {e}");
    let sets = variables
        .get(VARIABLE_SETS_KEY)
        .map(BTreeMap::<String, VariableSet>::deserialize);
    let sets = sets.transpose().map_err(invalid)?.unwrap_or_default();
    // The scheduler merges the sets of all releases, so a false digest could change a running one.
    if let Some((digest, _)) = sets.iter().find(|(digest, set)| {
        set.values.is_empty() || digest_of(&variables[VARIABLE_SETS_KEY][digest]) != **digest
    }) {
        return Err(format!(
            "invalid variable set {digest:?}; deploy with `vagga deploy --on APP`"
        ));
    }
    let packed = variables.get(PROCESSES_VARIABLE).unwrap_or(&Value::Null);
    let (mut processes, mut expanded_bytes) = (ReleaseProcesses::new(), 0);
    for (name, mut fields) in BTreeMap::<String, Map<String, Value>>::deserialize(packed).map_err(invalid)? {
        if let Some(field) = RESERVED_FIELDS.iter().find(|field| fields.contains_key(**field)) {
            return Err(format!(
                "process {name:?}: the field `{field}` is reserved; remove it"
            ));
        }
        let digests = fields.remove(VARIABLE_SETS_KEY).map(Vec::<String>::deserialize);
        let mut process = ReleaseProcess::deserialize(Value::Object(fields)).map_err(invalid)?;
        for digest in digests.transpose().map_err(invalid)?.unwrap_or_default() {
            let set = sets
                .get(&digest)
                .ok_or_else(|| format!("process {name:?}: unknown variable set {digest:?}"))?;
            for (variable, value) in &set.values {
                expanded_bytes += variable.len() + value.len() + size_of::<(String, String)>();
                if expanded_bytes > MAX_EXPANDED_BYTES {
                    return Err(format!(
                        "the variables of all processes expand to more than {} MiB; set large values only for the \
                         services that need them",
                        MAX_EXPANDED_BYTES >> 20
                    ));
                }
                if set
                    .field
                    .of(&mut process)
                    .insert(variable.clone(), value.clone())
                    .is_some()
                {
                    return Err(format!(
                        "process {name:?}: {variable:?} is set twice; remove one value"
                    ));
                }
            }
        }
        processes.insert(name, process);
    }
    Ok(processes)
}

/// Fails if a process has a setting that this version would ignore, such as a typo in a release file.
pub fn check_known_fields(variables: &Map<String, Value>, decoded: &ReleaseProcesses) -> Result<(), String> {
    // A known field is missing from the serialized process only if it has its default value.
    let defaults = [json!(null), json!(false), json!([]), json!({})];
    for (name, process) in decoded {
        let known = json!(process);
        let given = variables
            .get(PROCESSES_VARIABLE)
            .and_then(|all| all[name].as_object());
        let is_unknown = |(field, value): &(&String, &Value)| {
            *field != VARIABLE_SETS_KEY && known.get(field).is_none() && !defaults.contains(value)
        };
        if let Some((field, _)) = given.into_iter().flatten().find(is_unknown) {
            return Err(format!(
                "process {name:?}: unknown field `{field}`; correct it, or upgrade verwalter on this computer"
            ));
        }
    }
    Ok(())
}

/// Returns the entries of the variable `processes`, including the fields that this version does not know.
pub fn processes_mut(variables: &mut Map<String, Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let processes = variables
        .get_mut(PROCESSES_VARIABLE)
        .and_then(Value::as_object_mut);
    let processes = processes.into_iter().flat_map(Map::values_mut);
    processes.filter_map(Value::as_object_mut)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn additions_of_later_versions_are_read_but_not_deployed() {
        let set = json!({"field": "environ", "values": {"A": "b"}, "later": 1});
        let digest = digest_of(&set);
        let web = json!({"later": 1, "once": false, "variable_sets": [digest]});
        let variables = json!({"processes": {"web": web}, "variable_sets": {digest: set}});
        let variables = variables.as_object().unwrap();
        let processes = unpack(variables).unwrap();
        assert_eq!(processes["web"].environ["A"], "b");
        let error = check_known_fields(variables, &processes).unwrap_err();
        assert!(error.contains("unknown field `later`"), "{error}");
    }

    #[test]
    fn each_value_is_stored_once_and_reaches_only_its_processes() {
        let processes = ReleaseProcesses::deserialize(json!({
            "web": {"environ": {"A": "common", "B": "first"}, "secrets": {"C": "v2:c"}},
            "worker": {"environ": {"A": "common", "B": "second"}, "secret_variables": {"D": "v2:d"}},
            "db": {},
        }))
        .unwrap();
        let packed = pack(processes.clone());
        let text = json!(packed).to_string();
        assert_eq!(text.matches("common").count(), 1);
        assert_eq!(unpack(&packed), Ok(processes));
        let edited = serde_json::from_str(&text.replace("common", "other")).unwrap();
        assert!(unpack(&edited).unwrap_err().contains("invalid variable set"));
    }
}
