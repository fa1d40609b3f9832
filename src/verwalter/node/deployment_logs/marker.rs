//! Records of the deployment log index. Each record names an event and points to its position in a text log.

use serde_derive::Serialize;
use sys::calendar::UtcDateTime;

/// The position in a text log that a record of the log index points to. The position consists of a log file
/// (segment) and a byte offset. The offset is the size of that file just before the event's line was written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "variant", content = "fields")]
pub enum DeploymentLogPosition {
    /// A position in the global log: the name of the log file (segment) and a byte offset.
    Global(String, u64),
    /// A position in the log of schedule changes: the name of the log file (segment) and a byte offset.
    Changes(String, u64),
    /// A position in a role's log: the role name, the name of the log file (segment) and a byte offset.
    Role(String, String, u64),
    /// A position in another program's log: the log's name in the form `NAME/path`, and its size in bytes.
    External(String, u64),
}

/// An event that is recorded in the deployment logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeploymentLogMarker {
    /// A deployment started.
    DeploymentStart,
    /// The scheduler's description of the changes in a new schedule was logged.
    DeploymentChanges,
    /// Rendering of a role started.
    RoleStart,
    /// The commands of a render file (`*.render.yaml`) started. The string is the name of that file.
    ActionStart(String),
    /// The commands of a render file (`*.render.yaml`) finished, or one of them failed. The string is the
    /// name of that file.
    ActionFinish(String),
    /// Rendering of a role failed. In the log, this marker is followed by the error message and then by a
    /// `RoleFinish` marker.
    RoleError,
    /// Rendering of a role finished, successfully or not.
    RoleFinish,
    /// All roles (applications) in a deployment, which is one batch of renders, were processed.
    DeploymentFinish,
    /// The current size of another program's log file was recorded.
    ExternalLog,
}

#[derive(Serialize)]
#[serde(untagged)]
enum SerializedLogMarker<'a> {
    Plain(String),
    Action {
        variant: &'static str,
        fields: [&'a str; 1],
    },
}

impl DeploymentLogMarker {
    fn to_serialized(&self) -> SerializedLogMarker<'_> {
        let action = |variant, file| SerializedLogMarker::Action {
            variant,
            fields: [file],
        };
        match self {
            DeploymentLogMarker::ActionStart(file) => action("ActionStart", file),
            DeploymentLogMarker::ActionFinish(file) => action("ActionFinish", file),
            plain => SerializedLogMarker::Plain(format!("{plain:?}")),
        }
    }
}

/// Formats an index record as a JSON line, including the trailing newline.
pub fn format_index_record(
    at: UtcDateTime,
    deployment: &str,
    pointer: &DeploymentLogPosition,
    marker: &DeploymentLogMarker,
) -> String {
    let fields = (at.to_string(), deployment, pointer, marker.to_serialized());
    // Serializing strings and numbers cannot fail.
    let mut line = serde_json::to_string(&fields).unwrap_or_default();
    line.push('\n');
    line
}

/// Formats the line that marks an event in a text log. `role` is the name of the application, or empty for a
/// log that does not belong to an application.
pub fn format_marker_line(
    at: UtcDateTime,
    deployment: &str,
    role: &str,
    marker: &DeploymentLogMarker,
) -> String {
    let colon = if role.is_empty() { "" } else { ": " };
    format!("{at} {deployment} ------------ {role}{colon}{marker:?} ----------- \n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at() -> UtcDateTime {
        UtcDateTime::parse("2031-04-05T06:07:08Z").unwrap()
    }

    #[test]
    fn index_records_have_the_format_that_the_web_ui_reads() {
        let role = DeploymentLogPosition::Role("web".into(), "20310405060708".into(), 1402);
        assert_eq!(
            format_index_record(
                at(),
                "aB3",
                &role,
                &DeploymentLogMarker::ActionStart("web.render.yaml".into())
            ),
            concat!(
                r#"["2031-04-05T06:07:08Z","aB3",{"variant":"Role","fields":["web","20310405060708",1402]},"#,
                r#"{"variant":"ActionStart","fields":["web.render.yaml"]}]"#,
                "\n"
            )
        );
        let external = DeploymentLogPosition::External("shop/stdout.log".into(), 991);
        assert_eq!(
            format_index_record(at(), "aB3", &external, &DeploymentLogMarker::ExternalLog),
            concat!(
                r#"["2031-04-05T06:07:08Z","aB3",{"variant":"External","fields":["shop/stdout.log",991]},"ExternalLog"]"#,
                "\n"
            )
        );
    }

    #[test]
    fn marker_lines_include_the_role_if_present() {
        assert_eq!(
            format_marker_line(at(), "aB3", "", &DeploymentLogMarker::DeploymentStart),
            "2031-04-05T06:07:08Z aB3 ------------ DeploymentStart ----------- \n"
        );
        assert_eq!(
            format_marker_line(
                at(),
                "aB3",
                "web",
                &DeploymentLogMarker::ActionStart("web.render.yaml".into())
            ),
            "2031-04-05T06:07:08Z aB3 ------------ web: ActionStart(\"web.render.yaml\") ----------- \n"
        );
    }
}
