//! The names of rows: a scene and any changes to it, as in `mapped+prepared+scrape`.

use pelton_overview::Feature;
use pelton_overview::RunError;

use super::disturb::Disturbance;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Ring,
    Channel,
    MappedFile,
    WrittenFile,
    GroupCommit,
    /// The job recipe on a memory topic.
    Jobs,
    JobChannel,
    Jvm,
    Pelton(Feature),
}

const KINDS: &[(&str, Kind)] = &[
    ("ring", Kind::Ring),
    ("channel", Kind::Channel),
    ("mapped_file", Kind::MappedFile),
    ("written_file", Kind::WrittenFile),
    ("group_commit", Kind::GroupCommit),
    ("aeron", Kind::Jvm),
    ("archive", Kind::Jvm),
    ("chronicle", Kind::Jvm),
    ("chronicle_pretouch", Kind::Jvm),
    ("memory", Kind::Pelton(Feature::Plain)),
    ("mapped", Kind::Pelton(Feature::Mapped)),
    ("written", Kind::Pelton(Feature::Written)),
    ("synced", Kind::Pelton(Feature::Synced)),
    ("jobs", Kind::Jobs),
    ("job_channel", Kind::JobChannel),
];

/// The call with which a consumer receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receive {
    Blocking,
    Spinning,
    Batches,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// `Prepare`, and `Reserve` if the topic can have one.
    Prepared,
    Prepare,
    Reserve,
    /// The topic keeps every message, as Aeron's archive and Chronicle Queue do.
    Retention,
    LockMemory,
    HelperCpus,
    Parked,
    Receive(Receive),
    Bursts,
    Disturb(Disturbance),
}

const CHANGES: &[(&str, Change)] = &[
    ("prepared", Change::Prepared),
    ("prepare", Change::Prepare),
    ("reserve", Change::Reserve),
    ("retention", Change::Retention),
    ("lock_memory", Change::LockMemory),
    ("helper_cpus", Change::HelperCpus),
    ("parked", Change::Parked),
    ("blocking", Change::Receive(Receive::Blocking)),
    ("spinning", Change::Receive(Receive::Spinning)),
    ("for_each", Change::Receive(Receive::Batches)),
    ("bursts", Change::Bursts),
    ("hold", Change::Disturb(Disturbance::Hold)),
    ("scrape", Change::Disturb(Disturbance::Scrape)),
    ("clients", Change::Disturb(Disturbance::Clients)),
    ("replay", Change::Disturb(Disturbance::Replay)),
    ("backup", Change::Disturb(Disturbance::Backup)),
    ("top", Change::Disturb(Disturbance::Top)),
];

const TARGETS: &str = "ring aeron memory memory+prepared archive chronicle chronicle_pretouch \
    mapped mapped+retention mapped+prepared channel memory+blocking \
    mapped_file written_file written written+prepared group_commit synced synced+prepared \
    job_channel jobs";

const DISTURBED: &str = "mapped+scrape mapped+prepared+scrape mapped+clients mapped+prepared+clients \
    mapped+replay mapped+prepared+replay mapped+backup mapped+prepared+backup \
    mapped+bursts mapped+prepared+bursts";

const TOP: &str = "ring memory memory+top memory+prepared memory+top+prepared";

const SETTINGS: &str = "ring memory memory+reserve memory+prepare memory+prepared memory+for_each \
    mapped mapped+reserve mapped+prepare mapped+prepared mapped+prepared+lock_memory \
    mapped+prepared+helper_cpus written written+parked";

/// The name of a row: a queue with its settings, and what disturbs it.
#[derive(Clone, Debug)]
pub struct Name {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) changes: Vec<Change>,
    /// Whether it takes part in the first round only.
    pub(super) runs_once: bool,
}

/// Returns the size of the reserve, for a topic that can have one.
pub(super) fn reserve_bytes(feature: Feature) -> Option<u64> {
    match feature {
        Feature::Plain => Some(16 << 20),
        // The tail file allows no more.
        Feature::Mapped => Some(2 << 20),
        _ => None,
    }
}

fn refuse(why: String) -> RunError {
    RunError::Options {
        why,
        remedy: "give a row such as mapped+prepared+scrape, or one of the groups targets, rust, disturbed, settings and top",
    }
}

fn find<T: Copy>(what: &str, known: &[(&str, T)], name: &str) -> Result<T, RunError> {
    known
        .iter()
        .find(|it| it.0 == name)
        .map(|it| it.1)
        .ok_or_else(|| {
            let names = Vec::from_iter(known.iter().map(|it| it.0)).join(", ");
            refuse(format!("no {what} is named {name:?}; there are {names}"))
        })
}

impl Name {
    pub(super) fn parse(name: &str, runs_once: bool) -> Result<Name, RunError> {
        let mut parts = name.split('+');
        let first = parts.next().unwrap_or_default();
        let kind = find("scene", KINDS, first)?;
        let changes = parts.map(|part| {
            let change = find("change", CHANGES, part)?;
            let applies = match (kind, change) {
                (Kind::Jvm, _) => false,
                (Kind::Pelton(feature), Change::Reserve) => reserve_bytes(feature).is_some(),
                (Kind::Pelton(Feature::Plain), Change::Disturb(it)) => !it.needs_history(),
                (Kind::Pelton(_), _) | (_, Change::Bursts) => true,
                (Kind::Ring | Kind::Jobs, _) => false,
                (_, change) => change == Change::Parked,
            };
            applies
                .then_some(change)
                .ok_or_else(|| refuse(format!("{part} does not apply to {first}")))
        });
        Ok(Name {
            name: name.to_owned(),
            kind,
            changes: changes.collect::<Result<_, _>>()?,
            runs_once,
        })
    }

    /// Returns whether this row is measured by [`Load::jvm`](super::Load::jvm).
    #[must_use]
    pub fn needs_java(&self) -> bool {
        self.kind == Kind::Jvm
    }

    pub(super) fn is_disturbed(&self) -> bool {
        self.changes
            .iter()
            .any(|it| matches!(it, Change::Bursts | Change::Disturb(_)))
    }
}

/// Returns the rows that `names` stand for. No names mean the groups `targets` and `disturbed`.
///
/// # Errors
/// If a name is unknown, or has a change that does not apply to its scene.
pub fn select(names: &[String]) -> Result<Vec<Name>, RunError> {
    if names.is_empty() {
        return select(&["targets", "disturbed"].map(String::from));
    }
    let mut rows = Vec::<Name>::new();
    for name in names {
        let members = match name.as_str() {
            "targets" | "rust" => TARGETS,
            "disturbed" => DISTURBED,
            "settings" => SETTINGS,
            "top" => TOP,
            row => row,
        };
        for member in members.split(' ') {
            let row = Name::parse(member, name == "disturbed")?;
            match rows.iter_mut().find(|it| it.name == member) {
                Some(known) => known.runs_once &= row.runs_once,
                None if name == "rust" && row.needs_java() => {}
                None => rows.push(row),
            }
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_name_is_refused_with_its_cause() {
        for (name, cause) in [
            ("", "no scene is named \"\"; there are ring, "),
            (
                "memory+fast",
                "no change is named \"fast\"; there are prepared, ",
            ),
            ("memory+backup", "backup does not apply to memory"),
            ("synced+reserve", "reserve does not apply to synced"),
            ("ring+scrape", "scrape does not apply to ring"),
            ("aeron+bursts", "bursts does not apply to aeron"),
        ] {
            let error = select(&[name.to_owned()]).unwrap_err().to_string();
            assert!(error.starts_with(cause), "{error}");
        }
    }

    #[test]
    fn groups_share_their_rows() {
        let names = ["rust", "settings", "disturbed", "mapped+backup"];
        let rows = select(&names.map(String::from)).unwrap();
        assert!(!rows.iter().any(Name::needs_java));
        for (name, runs_once) in [
            ("ring", false),
            ("mapped+backup", false),
            ("mapped+replay", true),
        ] {
            let found = rows.iter().filter(|it| it.name == name);
            assert_eq!(Vec::from_iter(found.map(|it| it.runs_once)), [runs_once]);
        }
    }
}
