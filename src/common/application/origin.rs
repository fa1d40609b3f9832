//! The release variables that describe the commit of a release and the user who has deployed it.

use serde_json::{Map, Value};

pub const AUTHOR_VARIABLE: &str = "author";
pub const DIRTY_VARIABLE: &str = "dirty";
pub const COMMIT_SUBJECT_VARIABLE: &str = "commit_subject";
pub const COMMIT_AUTHOR_VARIABLE: &str = "commit_author";
const COMMIT_VARIABLE: &str = "commit";
const COMMIT_TIME_VARIABLE: &str = "commit_time";

#[derive(Default)]
pub struct ReleaseOrigin {
    pub commit: Option<String>,
    pub commit_subject: Option<String>,
    pub commit_author: Option<String>,
    /// Unix seconds, as git prints them.
    pub commit_time: Option<String>,
    pub is_dirty: bool,
    /// The user who has deployed the release. A restart or a rollback has none.
    pub author: Option<String>,
}

impl ReleaseOrigin {
    /// Ignores a variable of the wrong type, because `--set` may have set it.
    pub fn decode(variables: &Map<String, Value>) -> ReleaseOrigin {
        let text = |name| variables.get(name)?.as_str().map(String::from);
        ReleaseOrigin {
            commit: text(COMMIT_VARIABLE),
            commit_subject: text(COMMIT_SUBJECT_VARIABLE),
            commit_author: text(COMMIT_AUTHOR_VARIABLE),
            commit_time: text(COMMIT_TIME_VARIABLE),
            is_dirty: variables.get(DIRTY_VARIABLE).is_some_and(|dirty| dirty == true),
            author: text(AUTHOR_VARIABLE),
        }
    }

    pub fn encode(self) -> Map<String, Value> {
        let is_dirty = self.commit.as_ref().map(|_| self.is_dirty.into());
        let variables = [
            (COMMIT_VARIABLE, self.commit.map(Value::from)),
            (COMMIT_SUBJECT_VARIABLE, self.commit_subject.map(Value::from)),
            (COMMIT_AUTHOR_VARIABLE, self.commit_author.map(Value::from)),
            (COMMIT_TIME_VARIABLE, self.commit_time.map(Value::from)),
            (DIRTY_VARIABLE, is_dirty),
            (AUTHOR_VARIABLE, self.author.map(Value::from)),
        ];
        let known = variables
            .into_iter()
            .filter_map(|(name, value)| Some((name.into(), value?)));
        known.collect()
    }
}
