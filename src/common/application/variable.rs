//! A variable of a release, with the type of its value.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

pub struct ReleaseVariable<T> {
    pub name: &'static str,
    value: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned> ReleaseVariable<T> {
    pub const fn new(name: &'static str) -> ReleaseVariable<T> {
        ReleaseVariable {
            name,
            value: PhantomData,
        }
    }

    /// A value of another type counts as missing, because `--set` can give a variable any value.
    pub fn get(&self, variables: &Map<String, Value>) -> Option<T> {
        T::deserialize(variables.get(self.name)?).ok()
    }

    pub fn set(&self, variables: &mut Map<String, Value>, value: &T) {
        variables.insert(self.name.into(), json!(value));
    }
}
