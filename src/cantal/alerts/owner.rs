//! Derives the application and the service that an alert is about, for silences, `ignore` and the web UI.

use cluster::status_errors::application_of_subject;

use super::MonitoringAlert;
use super::built_in::{BACKUP_FAILED, RELEASE_ROLLED_BACK, SCHEDULING_PROBLEM};
use crate::history::SeriesOwner;

impl MonitoringAlert {
    /// Returns `None` for an alert about a node or the cluster.
    pub fn owner(&self) -> Option<SeriesOwner<&str>> {
        SeriesOwner::of_alert(&self.key).or_else(|| {
            Some(SeriesOwner {
                application: self.application_in_subject()?,
                ..SeriesOwner::default()
            })
        })
    }

    /// The alerts for verwalter's errors name their application only in the label `subject`.
    fn application_in_subject(&self) -> Option<&str> {
        let subject = self.key.get("subject").filter(|_| self.is_built_in)?;
        match &*self.rule {
            SCHEDULING_PROBLEM if subject == "schedule" => None,
            BACKUP_FAILED | RELEASE_ROLLED_BACK | SCHEDULING_PROBLEM => subject.split('/').next(),
            _ => application_of_subject(subject),
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster::status_errors::{ReportedStatusError, StatusErrorKind::*};

    use crate::alerts::built_in::verwalter_error_alert;

    #[test]
    fn an_error_of_verwalter_has_the_label_of_its_application() {
        for (kind, subject, application) in [
            (RolledBack, "shop/v2", Some("shop")),
            (Backup, "shop/volume backups", Some("shop")),
            (Scheduling, "shop/web", Some("shop")),
            (Scheduling, "shop", Some("shop")),
            (ApplicationFailing, "application shop", Some("shop")),
            (RequestPath, "requests to shop on beta", Some("shop")),
            (RolledBack, "shop-2/v2", Some("shop-2")),
            (Scheduling, "schedule", None),
            (RequestPath, "tunnel on beta", None),
            (NodeUnreachable, "shop", None),
        ] {
            let alert = verwalter_error_alert(&ReportedStatusError {
                subject: subject.into(),
                text: String::new(),
                kind,
                node: None,
            });
            assert_eq!(alert.owner().map(|owner| owner.application), application);
            assert_eq!(
                alert.has_label("application", "shop"),
                application == Some("shop")
            );
        }
    }
}
